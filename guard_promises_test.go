package idem_test

import (
	"context"
	"fmt"
	"math"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
)

// What Generational promises, one test for each promise. W is the window, M is
// maxTracked and L is the lease.

// A completed id is remembered for at least W/2 and at most W, even if nothing calls the
// guard in between. A look-up never prolongs it.
func TestPromise1CompletedIDsAreRememberedFromHalfAWindowToAWindow(t *testing.T) {
	for _, w := range []time.Duration{1, 2, 3, 99, 100} {
		for at := range w + 1 { // after the first id of the generation
			for _, busy := range []bool{false, true} {
				atLeast, atMost := (w+1)/2, w // at least W/2, also if W is odd
				require.Equal(t, idem.Completed, lookLater(t, w, at, max(0, atLeast-1), busy), "W=%d, completed at %d", w, at)
				require.Equal(t, idem.Begun, lookLater(t, w, at, atMost, busy), "W=%d, completed at %d", w, at)
			}
		}
	}
}

// lookLater completes an id at a time, and looks for it after a while. A busy guard is
// called all the time.
func lookLater(t *testing.T, w, at, after time.Duration, busy bool) idem.State {
	g, clock := newClockedGuard(t, idem.WithWindow(w), idem.WithMaxTracked(1000))
	pass := func(d time.Duration) {
		for ; busy && d > 0; d-- {
			clock.add(1)
			complete(t, g, numbered(int(clock.Now().UnixNano())))
			look(g, idem.ID("x"))
		}
		clock.add(d)
	}
	complete(t, g, idem.ID("first"))
	pass(at)
	complete(t, g, idem.ID("x"))
	if busy && after > 0 { // the last look-up must be the one that counts
		pass(after - 1)
		after = 1
	}
	clock.add(after)
	return look(g, idem.ID("x"))
}

// There are never more than M completed ids and never more than M in flight. In a flood
// the oldest ids go first; the newest 40 % of M are always remembered for W/2. Up to
// M = 1,024 it is at least the newest half.
func TestPromise2TheNewestIDsAreRememberedInAFlood(t *testing.T) {
	for _, m := range []int{2, 3, 7, 100, 1024, 5000, 20_000} {
		newest := m / 2
		if m > 1024 {
			newest = m * 4 / 10
		}
		g, _ := newClockedGuard(t, idem.WithMaxTracked(m))
		every := 1 + m/50
		for i := range 3*m + 10 {
			complete(t, g, numbered(i))
			if i%every > 0 {
				continue
			}
			require.LessOrEqual(t, g.Stats().Tracked, m)
			require.Equal(t, idem.Completed, look(g, numbered(max(0, i-newest+1))), "M=%d, after %d ids", m, i+1)
		}
		for i := range newest {
			require.Equal(t, idem.Completed, look(g, numbered(3*m+9-i)), "M=%d", m)
		}
		for i := range 2 * m {
			begin(t, g, idem.IDAt(fmt.Sprint(i), "in flight"))
		}
		require.LessOrEqual(t, g.Stats().InFlight, m)
	}
}

// Ids in flight and completed ids are kept apart: a flood of one never evicts the other.
func TestPromise3AFloodInFlightEvictsNoCompletedIDsNorTheOtherWayRound(t *testing.T) {
	g, _ := newClockedGuard(t, idem.WithMaxTracked(100))
	complete(t, g, idem.ID("completed"))
	for i := range 1000 {
		begin(t, g, numbered(i))
	}
	require.Equal(t, idem.Completed, look(g, idem.ID("completed")))
	claim := begin(t, g, idem.ID("in flight"))
	for i := range 1000 {
		complete(t, g, numbered(1000+i))
	}
	require.Equal(t, idem.InFlight, look(g, idem.ID("in flight")))
	g.Complete(context.Background(), claim)
	require.Equal(t, idem.Completed, look(g, idem.ID("in flight")))
}

// As long as no more than 40 % of M are in flight, an id stays in flight until its claim
// is settled, or for at least L and at most 2L if nobody settles it. After that the claim
// settles nothing. Above 40 % the oldest claims are given up first.
func TestPromise4AnUnsettledClaimLastsFromOneLeaseToTwo(t *testing.T) {
	ctx := context.Background()
	const lease = 10
	for at := range time.Duration(2 * lease) { // after the first claim of the generation
		g, mock := newMockedGuard(t, idem.WithLease(lease), idem.WithMaxTracked(5000))
		begin(t, g, idem.ID("first"))
		mock.Add(at)
		claim := begin(t, g, idem.ID("x"))
		for i := range 1998 { // 40 % with the two above
			begin(t, g, numbered(i))
		}
		mock.Add(lease - 1)
		require.Equal(t, idem.InFlight, look(g, idem.ID("x")), "begun at %d", at)
		mock.Add(lease + 1)
		g.Complete(ctx, claim)
		require.Equal(t, idem.Begun, look(g, idem.ID("x")), "begun at %d", at)
		second := begin(t, g, idem.ID("x"))
		g.Release(ctx, claim)
		require.Equal(t, idem.InFlight, look(g, idem.ID("x")), "released by a claim whose lease is over")
		g.Complete(ctx, second)
		require.Equal(t, idem.Completed, look(g, idem.ID("x")))
	}
	g, _ := newClockedGuard(t, idem.WithMaxTracked(10))
	for i := range 100 {
		begin(t, g, numbered(i))
		require.Equal(t, idem.InFlight, look(g, numbered(max(0, i-4))), "one of the newest 5")
	}
	require.Equal(t, idem.Begun, look(g, numbered(0)))
}

// Of any number of concurrent TryBegin calls for one id, exactly one gets Begun.
func TestPromise5OneOfManyConcurrentCallsBegins(t *testing.T) {
	for round := range 500 {
		g := newGuard(t) // a new one: its shards are made by these calls
		var begun atomic.Int32
		var start, end sync.WaitGroup
		start.Add(1)
		for range 16 {
			end.Add(1)
			go func() {
				defer end.Done()
				start.Wait()
				if _, state := g.TryBegin(context.Background(), numbered(round)); state == idem.Begun {
					begun.Add(1)
				}
			}()
		}
		start.Done()
		end.Wait()
		require.EqualValues(t, 1, begun.Load())
	}
}

// Ids are compared byte for byte, with their destination. Only a pair of more than 64
// bytes is represented by its SHA-256. The guard keeps none of the caller's memory.
func TestPromise6IDsAreComparedByteForByteWithTheirDestination(t *testing.T) {
	long := strings.Repeat("x", 64)
	ids := []idem.Identity{
		idem.ID("a"), idem.ID("A"), idem.ID("a "), idem.ID("a\x00"), idem.ID("\x00"), idem.ID("\x00\x00"),
		idem.ID("\xff"), idem.ID("\uFFFD"), idem.ID("\u00e9"), idem.ID("e\u0301"),
		idem.IDAt("ab", "c"), idem.IDAt("a", "bc"), idem.ID("abc"), idem.IDAt("c", "ab"), idem.IDAt("a", "b\x00c"),
		idem.ID(long), idem.ID(long + "y"), idem.ID("y" + long), idem.ID(long[1:]), idem.ID(long[2:] + "y"), idem.ID(long + long),
		idem.IDAt(long, "x"), idem.IDAt("x", long), idem.IDAt(long[:32], long[:32]), idem.IDAt(long[:31], long[:33]),
		idem.IDAt(long+"a", "b"), idem.IDAt(long, "ab"), idem.IDAt(long+long, long), idem.IDAt(long, long+long),
	}
	g := newGuard(t)
	for _, id := range ids {
		complete(t, g, id)
	}
	for _, id := range ids {
		require.Equal(t, idem.Completed, look(g, id), "%q", id)
	}

	g = newGuard(t, idem.WithMessageIdentity(idem.IDOnly))
	complete(t, g, idem.IDAt("a", "here"))
	require.Equal(t, idem.Completed, look(g, idem.IDAt("a", "there")))
}

// A message without an id always begins. It is counted.
func TestPromise7AMessageWithoutAnIDAlwaysBegins(t *testing.T) {
	g := newGuard(t)
	for range 3 {
		claim := begin(t, g, idem.IDAt("", "orders"))
		require.NoError(t, g.Wait(context.Background(), idem.IDAt("", "orders")))
		g.Complete(context.Background(), claim)
	}
	require.False(t, g.Forget(idem.ID("")))
	s := g.Stats()
	require.EqualValues(t, 3, s.Unidentified)
	require.Zero(t, s.Tracked)
}

// Time is monotonic. An injected clock may jump and step back; an id may then be
// remembered longer, by at most the step. A reading less than a second older than the
// latest counts as the latest.
func TestPromise8TimeOnlyGoesForward(t *testing.T) {
	const w = 10 * time.Minute
	for _, step := range []time.Duration{
		-1, -time.Second + 1, -time.Second, -w / 2, -w, -time.Hour, -200 * 365 * 24 * time.Hour,
	} {
		t.Run(step.String(), func(t *testing.T) {
			g, clock := newClockedGuard(t, idem.WithWindow(w))
			complete(t, g, idem.ID("a"))
			clock.add(step)
			for range 10 { // some calls see the step
				require.Equal(t, idem.Completed, look(g, idem.ID("a")))
				clock.add(w/20 - 1)
			}
			clock.add(w/2 + 10 + min(-step, time.Second))
			require.Equal(t, idem.Begun, look(g, idem.ID("a")), "expired by the new readings")
		})
	}
	t.Run("to and fro", func(t *testing.T) {
		g, clock := newClockedGuard(t, idem.WithWindow(w))
		complete(t, g, idem.ID("a"))
		for range 10 {
			clock.add(w / 10)
			require.Equal(t, w/2, g.Stats().Horizon)
			clock.add(-w / 10)
			g.Stats()
		}
		require.Equal(t, idem.Begun, look(g, idem.ID("a")))
	})
	t.Run("readings that overtake each other", func(t *testing.T) {
		g, clock := newClockedGuard(t, idem.WithWindow(w))
		complete(t, g, idem.ID("a"))
		for range 1000 {
			clock.add(-time.Second + 1)
			g.Stats()
			clock.add(time.Second - 1)
			g.Stats()
		}
		require.Equal(t, idem.Completed, look(g, idem.ID("a")), "no time has passed")
	})
	t.Run("from the zero time", func(t *testing.T) {
		clock := &testClock{}
		g := newGuard(t, idem.WithClock(clock), idem.WithWindow(w))
		complete(t, g, idem.ID("a"))
		require.Equal(t, idem.Completed, look(g, idem.ID("a")))
		clock.add(math.MaxInt64)
		require.Equal(t, idem.Begun, look(g, idem.ID("a")))
		complete(t, g, idem.ID("b"))
		clock.add(w)
		require.Equal(t, idem.Begun, look(g, idem.ID("b")), "time has not stopped")
	})
}

// No user code runs under a lock. If it panics, the guard stays usable.
func TestPromise10APanicOfTheClockLeavesTheGuardUsable(t *testing.T) {
	ctx := context.Background()
	clock := &hookedClock{}
	g := newGuard(t, idem.WithClock(clock))
	claim := begin(t, g, idem.ID("in flight"))
	complete(t, g, idem.ID("done"))
	calls := map[string]func(){
		"TryBegin": func() { g.TryBegin(ctx, idem.ID("new")) },
		"Complete": func() { g.Complete(ctx, claim) },
		"Wait":     func() { _ = g.Wait(ctx, idem.ID("done")) },
		"Forget":   func() { g.Forget(idem.ID("done")) },
		"Stats":    func() { g.Stats() },
	}
	for name, call := range calls {
		clock.hook = func() { panic("no time") }
		require.PanicsWithValue(t, "no time", call, name)
		clock.hook = func() { // it would block forever if a lock were held
			clock.hook = nil
			g.Stats()
			require.Equal(t, idem.InFlight, look(g, idem.ID("in flight")), name)
			require.Equal(t, idem.Completed, look(g, idem.ID("done")), name)
			require.Equal(t, idem.Begun, look(g, idem.ID("new")), name)
		}
		g.Stats()
	}
	clock.hook = func() { panic("no time") }
	g.Release(ctx, claim) // works whatever the clock does: it is deferred
	clock.hook = nil
	require.Equal(t, idem.Begun, look(g, idem.ID("in flight")))
}

type hookedClock struct{ hook func() }

func (c *hookedClock) Now() time.Time {
	if c.hook != nil {
		c.hook()
	}
	return time.Time{}
}

// A nil guard, a nil *Generational and a zero Generational are off.
func TestPromise11NilAndZeroGuardsAreOff(t *testing.T) {
	ctx := context.Background()
	for name, guard := range map[string]idem.IdempotencyGuard{
		"nil": nil, "nil *Generational": (*idem.Generational)(nil), "zero Generational": new(idem.Generational),
	} {
		for range 2 {
			ran, err := idem.Do(ctx, guard, idem.ID("a"), func(context.Context) error { return nil })
			require.NoError(t, err, name)
			require.True(t, ran, name)
		}
		if g, ok := guard.(*idem.Generational); ok {
			g.Release(ctx, begin(t, newGuard(t), idem.ID("a")))
			require.NoError(t, g.Wait(ctx, idem.ID("a")))
			require.False(t, g.Forget(idem.ID("a")))
			require.Zero(t, g.Stats())
			require.Equal(t, time.Hour, g.Lease())
		}
	}
}

// No goroutine, no Close. The rest of promise 9 is in memory_test.go.
func TestPromise9AGuardHasNoGoroutine(t *testing.T) {
	before := runtime.NumGoroutine()
	for range 100 {
		complete(t, newGuard(t), idem.ID("a"))
	}
	require.LessOrEqual(t, runtime.NumGoroutine(), before)
}
