package idemnats

import (
	"testing"

	"github.com/idem-go/idem/internal/adapter/quarantinetest"
)

func TestQuarantine(t *testing.T) {
	t.Parallel()
	quarantinetest.Run(t, newQueue(t).deadLetterSetup(true))
}
