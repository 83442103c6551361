//go:build go1.25

package idem_test

import (
	"context"
	"math"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
)

// waitFor lets n goroutines wait for a message. What Wait returned is sent to the channel.
func waitFor(ctx context.Context, g idem.IdempotencyGuard, id idem.Identity, n int) <-chan error {
	returned := make(chan error, n)
	for range n {
		go func() { returned <- g.Wait(ctx, id) }()
	}
	synctest.Wait()
	return returned
}

func TestWaitReturnsWhenTheClaimIsSettled(t *testing.T) {
	settle := map[string]func(idem.IdempotencyGuard, context.Context, idem.Claim){
		"Complete": idem.IdempotencyGuard.Complete, "Release": idem.IdempotencyGuard.Release,
	}
	for name, settle := range settle {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGuard(t)
				claim, other := begin(t, g, idem.ID("a")), begin(t, g, idem.ID("b"))
				returned := waitFor(t.Context(), g, idem.ID("a"), 10)
				settle(g, t.Context(), other)
				time.Sleep(time.Hour - 1)
				synctest.Wait()
				require.Empty(t, returned)
				settle(g, t.Context(), claim)
				synctest.Wait()
				require.Len(t, returned, 10)
				require.NoError(t, <-returned)
			})
		})
	}
}

func TestWaitReturnsWhenTheLeaseIsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, start := newGuard(t, idem.WithLease(time.Minute), idem.WithMaxTracked(100)), time.Now()
		begin(t, g, idem.ID("leaked"))
		time.Sleep(time.Minute)
		begin(t, g, idem.ID("newer"))
		newer := make(chan time.Duration, 1)
		go func() {
			_ = g.Wait(t.Context(), idem.ID("newer"))
			newer <- time.Since(start)
		}()
		require.NoError(t, g.Wait(t.Context(), idem.ID("leaked")))
		require.Equal(t, 2*time.Minute, time.Since(start))
		require.Equal(t, idem.Begun, look(g, idem.ID("leaked")))
		require.Equal(t, 3*time.Minute, <-newer)
	})
}

func TestWaitWaitsForALeaseWithoutEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuard(t, idem.WithLease(math.MaxInt64))
		time.Sleep(time.Hour)
		claim := begin(t, g, idem.ID("a"))
		returned := waitFor(t.Context(), g, idem.ID("a"), 1)
		time.Sleep(time.Hour)
		require.Empty(t, returned)
		g.Release(t.Context(), claim)
		require.NoError(t, <-returned)
	})
}

func TestWaitReturnsWhenTheClaimGivesWayToNewerOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuard(t, idem.WithMaxTracked(10))
		begin(t, g, idem.ID("a"))
		returned := waitFor(t.Context(), g, idem.ID("a"), 1)
		for i := range 10 {
			begin(t, g, numbered(i))
		}
		synctest.Wait()
		require.Len(t, returned, 1)
	})
}

func TestWaitReturnsTheErrorOfItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuard(t)
		begin(t, g, idem.ID("a"))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, g.Wait(ctx, idem.ID("a")), context.DeadlineExceeded)
		require.ErrorIs(t, g.Wait(ctx, idem.ID("a")), context.DeadlineExceeded)
		require.NoError(t, g.Wait(ctx, idem.ID("free")))
	})
}

func TestWaitLooksAtAnInjectedClockOnceASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, clock := newClockedGuard(t)
		begin(t, g, idem.ID("leaked"))
		returned := waitFor(t.Context(), g, idem.ID("leaked"), 1)
		clock.add(2 * time.Hour)
		time.Sleep(time.Second)
		synctest.Wait()
		require.Len(t, returned, 1)
	})
}

// Held copies sleep: they ask the guard once when they come and once when the message is
// completed. BenchmarkCycle shows that other messages are as fast as without them.
func TestHeldCopiesDoNothingWhileTheyWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const copies = 10_000
		g := newGuard(t)
		claim := begin(t, g, idem.ID("a"))
		var held sync.WaitGroup
		held.Add(copies)
		for range copies {
			go func() {
				defer held.Done()
				ran, err := idem.Do(t.Context(), g, idem.ID("a"), nil)
				assert.NoError(t, err)
				assert.False(t, ran)
			}()
		}
		time.Sleep(time.Hour)
		synctest.Wait()
		require.EqualValues(t, copies, g.Stats().DuplicatesInFlight)
		g.Complete(t.Context(), claim)
		held.Wait()
		require.EqualValues(t, copies, g.Stats().DuplicatesInFlight)
		require.EqualValues(t, copies, g.Stats().DuplicatesCompleted)
	})
}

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
