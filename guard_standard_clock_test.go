//go:build go1.25

package idem_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
)

// The tests of the promises inject a clock, which TryBegin reads in another place.
func TestWindowAndLeaseEndByTheStandardClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuard(t, idem.WithWindow(2*time.Minute), idem.WithLease(time.Minute))
		stateOf := func(id string) idem.State {
			_, state := g.TryBegin(t.Context(), idem.ID(id))
			return state
		}
		time.Sleep(time.Hour)
		complete(t, g, idem.ID("handled"))
		begin(t, g, idem.ID("leaked"))

		time.Sleep(time.Minute)
		require.Equal(t, idem.Completed, stateOf("handled"))
		require.Equal(t, idem.InFlight, stateOf("leaked"))

		time.Sleep(time.Minute)
		require.Equal(t, idem.Begun, stateOf("handled"))
		require.Equal(t, idem.Begun, stateOf("leaked"))
	})
}
