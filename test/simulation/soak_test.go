//go:build slow

package simulation

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"
)

// TestSimulationSoak runs fresh seeds for IDEM_SOAK.
func TestSimulationSoak(t *testing.T) {
	lasts, err := time.ParseDuration(cmp.Or(os.Getenv("IDEM_SOAK"), "10m"))
	if err != nil {
		t.Fatal("IDEM_SOAK:", err)
	}
	first := rand.Uint64N(1e15)
	fmt.Println("the first seed is", first) // a crash would lose a line of t.Log
	receiverSimulation.runFor(t, first, lasts/2)
	recoverySimulation.runFor(t, first, lasts/4)
	relaySimulation.runFor(t, first, lasts/4)
}

func (s simulation) runFor(t *testing.T, first uint64, lasts time.Duration) {
	end := time.Now().Add(lasts)
	t.Run(s.test, func(t *testing.T) {
		s.runWhile(t, first, func(uint64) bool { return time.Now().Before(end) })
	})
}
