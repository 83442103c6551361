//go:build go1.25

package history

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTheHistoryIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h History[int, string]
		for key := range 5 * Size {
			h.Save(key, "failed")
		}
		require.LessOrEqual(t, h.Len(), 2*Size)
		_, found := h.Load(4 * Size)
		require.True(t, found)
		time.Sleep(TTL)
		_, found = h.Load(4 * Size)
		require.False(t, found)
	})
}
