package idemsqs

import (
	"testing"

	"github.com/idem-go/idem/internal/adapter/quarantinetest"
)

func TestQuarantine(t *testing.T) {
	onServers(t, func(t *testing.T, open func(testing.TB) *server) { quarantinetest.Run(t, open(t).deadLetterSetup()) })
}
