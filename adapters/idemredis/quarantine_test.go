package idemredis

import (
	"testing"

	"github.com/idem-go/idem/internal/adapter/quarantinetest"
)

func TestQuarantine(t *testing.T) {
	t.Parallel()
	quarantinetest.Run(t, newScene(t).deadLetterSetup([]string{"+@all"}))
}
