package sqlcommon

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/idem-go/idem/idemstore/internal/inboxmessage"
	"github.com/idem-go/idem/internal/testkit"
)

func TestOnlyOddDurationsAreLogged(t *testing.T) {
	var log testkit.Log
	ctx := inboxmessage.With(t.Context(), inboxmessage.Message{WindowIsDefault: true})
	WarnOfHiddenWindow(ctx, log.Logger(), new(sync.Map), DefaultWindow, DefaultWindow)
	WarnOfUnits(log.Logger(), "pgstore", time.Second, Timeout(time.Millisecond))
	assert.Empty(t, log.String())
	WarnOfUnits(log.Logger(), "pgstore", 600, 30)
	assert.Len(t, log.Lines("pgstore.WithWindow value=600ns"), 1)
	assert.Len(t, log.Lines("pgstore.WithCallTimeout value=30ns"), 1)
}
