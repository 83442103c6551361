package idem_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"github.com/benbjohnson/clock"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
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

// No goroutine, no Close. The rest of promise 9 is in guard_memory_test.go.
func TestPromise9AGuardHasNoGoroutine(t *testing.T) {
	before := runtime.NumGoroutine()
	for range 100 {
		complete(t, newGuard(t), idem.ID("a"))
	}
	require.LessOrEqual(t, runtime.NumGoroutine(), before)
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

// The rest of the guard's behaviour.

func TestAMessageIsInFlightUntilItsClaimIsSettled(t *testing.T) {
	ctx, g := context.Background(), newGuard(t)
	claim := begin(t, g, idem.ID("a"))
	require.Equal(t, idem.ID("a"), claim.Identity())
	require.Equal(t, idem.InFlight, look(g, idem.ID("a")))
	g.Release(ctx, claim)
	second := begin(t, g, idem.ID("a"))
	require.NotEqual(t, claim, second)
	g.Complete(ctx, second)
	require.Equal(t, idem.Completed, look(g, idem.ID("a")))
}

func TestAFailedMessageRunsAgainAsOftenAsItFails(t *testing.T) {
	g := newGuard(t, idem.WithMaxTracked(100))
	for range 1000 {
		g.Release(context.Background(), begin(t, g, idem.ID("a")))
	}
	complete(t, g, idem.ID("a"))
	complete(t, g, numberedUpTo(49)...) // the releases have taken no room
	require.Equal(t, idem.Completed, look(g, idem.ID("a")))
}

func TestOnlyTheCurrentClaimSettlesAMessageAndOnlyOnce(t *testing.T) {
	ctx, id := context.Background(), idem.ID("a")
	settle := map[string]func(idem.IdempotencyGuard, context.Context, idem.Claim){
		"Complete": idem.IdempotencyGuard.Complete, "Release": idem.IdempotencyGuard.Release,
	}
	for name, again := range settle {
		t.Run(name, func(t *testing.T) {
			g := newGuard(t)
			old := begin(t, g, id)
			g.Release(ctx, old)
			claim := begin(t, g, id)
			for _, other := range []idem.Claim{old, {}, idem.NewClaim(id, claim.Token()), begin(t, newGuard(t), id)} {
				again(g, ctx, other)
				require.Equal(t, idem.InFlight, look(g, id), "after a claim that is not the current one")
			}
			g.Complete(ctx, claim)
			again(g, ctx, claim)
			require.Equal(t, idem.Completed, look(g, id))
			require.True(t, g.Forget(id))
			again(g, ctx, claim)
			require.Equal(t, idem.Begun, look(g, id), "after a claim that was settled before")
		})
	}
}

func TestForgetLetsACompletedMessageRunAgain(t *testing.T) {
	g := newGuard(t)
	require.False(t, g.Forget(idem.ID("a")))
	claim := begin(t, g, idem.ID("a"))
	require.False(t, g.Forget(idem.ID("a")), "it is in flight")
	g.Complete(context.Background(), claim)
	require.True(t, g.Forget(idem.ID("a")))
	require.False(t, g.Forget(idem.ID("a")))
	complete(t, g, idem.ID("a"))
	require.Equal(t, idem.Completed, look(g, idem.ID("a")))
	require.Equal(t, 1, g.Stats().Tracked)
}

func TestDoRunsAMessageUntilItSucceedsOnce(t *testing.T) {
	ctx, g, failure := context.Background(), newGuard(t), errors.New("the handler failed")
	ran, err := idem.Do(ctx, g, idem.ID("a"), func(context.Context) error { return failure })
	require.True(t, ran)
	require.ErrorIs(t, err, failure)
	require.Panics(t, func() {
		_, _ = idem.Do(ctx, g, idem.ID("a"), func(context.Context) error { panic("the handler panics") })
	})
	require.Zero(t, g.Stats().InFlight)
	for _, want := range []bool{true, false} {
		ran, err = idem.Do(ctx, g, idem.ID("a"), func(context.Context) error { return nil })
		require.NoError(t, err)
		require.Equal(t, want, ran)
	}
}

func TestDoSkipsADuplicateOnAGuardWithoutALogger(t *testing.T) {
	guard := struct{ idem.IdempotencyGuard }{newGuard(t)}
	for _, want := range []bool{true, false} {
		ran, err := idem.Do(t.Context(), guard, idem.ID("a"), func(context.Context) error { return nil })
		require.NoError(t, err)
		require.Equal(t, want, ran)
	}
}

// slowGuard calls meanwhile during each TryBegin.
type slowGuard struct {
	idem.IdempotencyGuard
	meanwhile func()
}

func (g slowGuard) TryBegin(ctx context.Context, id idem.Identity) (idem.Claim, idem.State) {
	defer g.meanwhile()
	return g.IdempotencyGuard.TryBegin(ctx, id)
}

func TestDoReleasesItsClaimIfItsContextEndsDuringTryBegin(t *testing.T) {
	g := newGuard(t)
	ctx, cancel := context.WithCancel(context.Background())
	ran, err := idem.Do(ctx, slowGuard{g, cancel}, idem.ID("a"), func(context.Context) error { return nil })
	require.False(t, ran)
	require.ErrorIs(t, err, context.Canceled)
	begin(t, g, idem.ID("a"))
}

func TestDoStopsWaitingWhenItsContextEnds(t *testing.T) {
	g := newGuard(t)
	begin(t, g, idem.ID("a"))
	ctx, cancel := context.WithCancel(context.Background())
	time.AfterFunc(time.Millisecond, cancel)
	for range 2 { // ended while it waits, and before
		ran, err := idem.Do(ctx, g, idem.ID("a"), nil)
		require.False(t, ran)
		require.ErrorIs(t, err, context.Canceled)
	}
	ran, err := idem.Do(ctx, g, idem.ID("new"), nil)
	require.False(t, ran)
	require.ErrorIs(t, err, context.Canceled)
}

func TestStatsCountWhatTheGuardHasDone(t *testing.T) {
	ctx := context.Background()
	g, mock := newMockedGuard(t, idem.WithWindow(time.Hour), idem.WithLease(time.Minute))
	complete(t, g, idem.ID("a"))
	g.Release(ctx, begin(t, g, idem.ID("b")))
	g.TryBegin(ctx, idem.ID("a"))
	begin(t, g, idem.ID("leaked"))
	g.TryBegin(ctx, idem.ID("leaked"))
	g.TryBegin(ctx, idem.ID(""))
	mock.Add(2 * time.Minute)
	begin(t, g, idem.ID("c"))
	require.Equal(t, idem.Stats{
		Tracked: 1, InFlight: 1, Horizon: 30 * time.Minute,
		Begun: 4, Completed: 1, Released: 1, LeasesExpired: 1,
		DuplicatesCompleted: 1, DuplicatesInFlight: 1, Unidentified: 1,
	}, g.Stats())
}

func TestDuplicatesLateAreThoseInALaterHalfOfTheWindow(t *testing.T) {
	g, mock := newMockedGuard(t, idem.WithWindow(time.Hour), idem.WithMaxTracked(1000))
	complete(t, g, idem.ID("a"))
	look(g, idem.ID("a"))
	mock.Add(30 * time.Minute)
	complete(t, g, idem.ID("b"))
	require.Zero(t, g.Stats().DuplicatesLate)
	look(g, idem.ID("b"))
	look(g, idem.ID("a"))
	require.EqualValues(t, 1, g.Stats().DuplicatesLate)
	require.EqualValues(t, 3, g.Stats().DuplicatesCompleted)
}

func TestTheShareOfLateDuplicatesIsTheirAgeAtAnyRate(t *testing.T) {
	const window, ids = 5 * time.Minute, 6000
	for _, interval := range []time.Duration{100 * time.Millisecond, time.Second, 10 * time.Second, 7 * time.Minute} {
		g, clock := newClockedGuard(t, idem.WithWindow(window))
		age, now, duplicates := window/2*8/10, time.Duration(0), 0
		moveTo := func(then time.Duration) { clock.add(then - now); now = then }
		for i := range ids {
			for ; duplicates < i && time.Duration(duplicates)*interval+age <= time.Duration(i)*interval; duplicates++ {
				moveTo(time.Duration(duplicates)*interval + age)
				require.Equal(t, idem.Completed, look(g, numbered(duplicates)))
			}
			moveTo(time.Duration(i) * interval)
			complete(t, g, numbered(i))
		}
		require.InDelta(t, 0.8, float64(g.Stats().DuplicatesLate)/float64(duplicates), 0.06, "an id each %v", interval)
	}
}

func TestInAFloodDuplicatesAreLateSooner(t *testing.T) {
	g := newGuard(t, idem.WithMaxTracked(4))
	complete(t, g, numberedUpTo(3)...)
	look(g, numbered(2))
	require.Zero(t, g.Stats().DuplicatesLate)
	look(g, numbered(0))
	require.EqualValues(t, 1, g.Stats().DuplicatesLate)
}

func TestForgottenIDsTakeNoRoom(t *testing.T) {
	g, others := newGuard(t, idem.WithMaxTracked(1000)), numberedUpTo(400)
	complete(t, g, others...)
	for i := range 3000 {
		id := idem.ID(fmt.Sprint("replayed ", i%2*i)) // the same one, and new ones
		complete(t, g, id)
		require.True(t, g.Forget(id))
	}
	for _, id := range others {
		require.Equal(t, idem.Completed, look(g, id))
	}
}

func TestDroppedClaimsAreLoggedWithTheirCause(t *testing.T) {
	var log testkit.Log
	g := newGuard(t, idem.WithMaxTracked(10_000), idem.WithLogger(log.Logger()))
	for i := range 20_000 {
		begin(t, g, numbered(i))
		if i == 4000 {
			require.Empty(t, log.String(), "WithMaxTracked promises 40 %")
		}
	}
	require.Len(t, log.Lines(), 1)
	require.Contains(t, log.String(), "too many claims in flight")

	g, clock := newClockedGuard(t, idem.WithLogger(log.Logger()))
	_, err := idem.Do(t.Context(), g, idem.ID("slow"), func(context.Context) error { clock.add(2 * time.Hour); return nil })
	require.NoError(t, err)
	require.Len(t, log.Lines("outlasted its lease"), 1)
}

func TestAStepOfTheClockDuringAnotherCallCountsOnce(t *testing.T) {
	now, overtake := time.Now(), func() {}
	g := newGuard(t, idem.WithWindow(time.Hour), idem.WithClock(clockFunc(func() time.Time {
		reading, during := now, overtake
		overtake = func() {}
		during()
		return reading
	})))
	complete(t, g, idem.ID("a"))
	overtake = func() { now = now.Add(40 * time.Minute); g.Stats() }
	g.Stats()
	require.Equal(t, idem.Completed, look(g, idem.ID("a")))
}

type clockFunc func() time.Time

func (f clockFunc) Now() time.Time { return f() }

func TestTheHorizonShowsHowFarBackAFloodLeavesTheMemory(t *testing.T) {
	g, mock := newMockedGuard(t, idem.WithWindow(100*time.Second), idem.WithMaxTracked(20))
	for i := range 100 { // one a second
		complete(t, g, numbered(i))
		mock.Add(time.Second)
		horizon := g.Stats().Horizon
		for age := 1; age <= min(i+1, int(horizon/time.Second)); age++ {
			require.Equal(t, idem.Completed, look(g, numbered(i+1-age)), "%d s ago, horizon %v", age, horizon)
		}
		if i > 20 {
			require.GreaterOrEqual(t, horizon, 10*time.Second)
			require.LessOrEqual(t, horizon, 20*time.Second)
		}
	}
	require.NotZero(t, g.Stats().EarlyRotations)
	mock.Add(50 * time.Second)
	require.Equal(t, 50*time.Second, g.Stats().Horizon, "the flood is over")
}

func TestRotationForgetsOneGenerationAtATime(t *testing.T) {
	g, mock := newMockedGuard(t, idem.WithWindow(10*time.Minute), idem.WithMaxTracked(100))
	remembered := func() (ids []string) {
		for _, id := range []string{"early", "late", "next"} {
			claim, state := g.TryBegin(t.Context(), idem.ID(id))
			g.Release(t.Context(), claim)
			if state == idem.Completed {
				ids = append(ids, id)
			}
		}
		return ids
	}
	complete(t, g, idem.ID("early"))
	mock.Add(5*time.Minute - 1)
	complete(t, g, idem.ID("late"))
	mock.Add(1)
	complete(t, g, idem.ID("next"))

	mock.Add(5*time.Minute - 1)
	require.Equal(t, []string{"early", "late", "next"}, remembered())
	mock.Add(1)
	require.Equal(t, []string{"next"}, remembered())
	mock.Add(5 * time.Minute)
	require.Empty(t, remembered())
}

type writerFunc func(line []byte)

func (f writerFunc) Write(line []byte) (int, error) { f(line); return len(line), nil }

func TestAGuardThatForgetsEarlyNamesASizeThatWouldDo(t *testing.T) {
	flood := func(maxTracked int) (warnings []string) {
		var g *idem.Generational
		logger := slog.New(slog.NewTextHandler(writerFunc(func(line []byte) {
			require.Positive(t, g.Stats().EarlyRotations) // which takes each shard's lock
			warnings = append(warnings, string(line))
		}), nil))
		now, ids := clock.NewMock(), new(idSource)
		g = newGuard(t, idem.WithMaxTracked(maxTracked), idem.WithClock(now), idem.WithLogger(logger))
		for range 300 { // 100 ids a second, for ten minutes
			cycle(g, ids, 200)
			now.Add(2 * time.Second)
		}
		return warnings
	}
	warnings := flood(10_000)
	require.Len(t, warnings, 2, "one in five minutes")
	needed, err := strconv.Atoi(regexp.MustCompile(`WithMaxTracked\((\d+)\)`).FindStringSubmatch(warnings[0])[1])
	require.NoError(t, err)
	require.Less(t, needed, 60_000)
	require.Contains(t, warnings[0], "for a burst, such as a backlog, use 2.5 times its size")
	require.Empty(t, flood(needed))
}

func TestAnInvalidOptionIsNamedWithItsValueAndTheBound(t *testing.T) {
	for want, opt := range map[string]idem.Option{
		"WithWindow(0s): the window must be greater than 0":                              idem.WithWindow(0),
		"WithWindow(-1ns): the window must be greater than 0":                            idem.WithWindow(-1),
		"WithMaxTracked(1): maxTracked must be at least 2":                               idem.WithMaxTracked(1),
		"WithLease(0s): the lease must be greater than 0":                                idem.WithLease(0),
		"WithMessageIdentity(MessageIdentity(2)): it must be IDAndDestination or IDOnly": idem.WithMessageIdentity(2),
		"WithMode(Mode(3)): the mode must be Native or Durable":                          idem.WithMode(3),
		"WithClock(<nil>(nil)): the clock must not be nil":                               idem.WithClock(nil),
		"WithClock(*idem_test.testClock(nil)): the clock must not be nil":                idem.WithClock((*testClock)(nil)),
		"option 2 of 2 is nil": nil,
	} {
		_, err := idem.NewGenerational(idem.WithWindow(1), opt)
		require.ErrorIs(t, err, idem.ErrInvalidOption)
		require.EqualError(t, err, "idem: invalid option: "+want)
		_, err = idem.NewGuards(idem.WithWindow(1), opt)
		require.ErrorIs(t, err, idem.ErrInvalidOption)
		_, err = new(idem.Guards).Get("orders", idem.WithWindow(1), opt)
		require.ErrorContains(t, err, `queue "orders": idem: invalid option: `+want)
	}
}

func TestOptionsAtTheirBoundsWork(t *testing.T) {
	for _, opt := range []idem.Option{
		idem.WithWindow(1), idem.WithWindow(math.MaxInt64), idem.WithLease(1), idem.WithLease(math.MaxInt64),
		idem.WithMaxTracked(2), idem.WithMaxTracked(math.MaxInt),
	} {
		g, _ := newClockedGuard(t, opt)
		complete(t, g, idem.ID("a"))
		require.Equal(t, idem.Completed, look(g, idem.ID("a")))
		begin(t, g, idem.ID("b"))
		require.Equal(t, idem.InFlight, look(g, idem.ID("b")))
	}
}

func TestTheDefaultsAreAsDocumented(t *testing.T) {
	g, clock := newClockedGuard(t)
	require.Equal(t, time.Hour, g.Lease())
	require.Equal(t, 150*time.Second, g.Stats().Horizon)
	complete(t, g, idem.ID("a"))
	require.Equal(t, idem.Begun, look(g, idem.IDAt("a", "elsewhere")))
	clock.add(5*time.Minute - 1)
	require.Equal(t, idem.Completed, look(g, idem.ID("a")))
	clock.add(1)
	require.Equal(t, idem.Begun, look(g, idem.ID("a")))

	var guards idem.Guards
	_, err := guards.Get("orders")
	require.NoError(t, err)
	_, err = guards.Get("orders", idem.WithLease(1))
	require.ErrorContains(t, err, "window 5m0s, maxTracked 100000, lease 1h0m0s, IDAndDestination, Native")
}

func TestAConsumerThatReconnectsGetsItsGuardBack(t *testing.T) {
	guards, err := idem.NewGuards(idem.WithLease(time.Minute))
	require.NoError(t, err)
	orders, err := guards.Get("orders", idem.WithWindow(time.Hour))
	require.NoError(t, err)
	require.Equal(t, time.Minute, orders.Lease())
	complete(t, orders, idem.ID("a"))
	for _, opts := range [][]idem.Option{nil, {idem.WithWindow(time.Hour)}} {
		again, err := guards.Get("orders", opts...)
		require.NoError(t, err)
		require.Same(t, orders, again)
	}
	other, err := guards.Get("payments")
	require.NoError(t, err)
	require.Equal(t, idem.Begun, look(other, idem.ID("a")))

	_, err = guards.Get("orders", idem.WithWindow(time.Minute))
	require.ErrorIs(t, err, idem.ErrInvalidOption)
	require.ErrorContains(t, err, `queue "orders" has a guard with window 1h0m0s`)
	require.ErrorContains(t, err, "not window 1m0s")
	_, err = guards.Get("")
	require.ErrorIs(t, err, idem.ErrInvalidOption)
}

// Fiber reuses the bytes of a request's strings.
func TestGuardsCopyTheNameOfAQueue(t *testing.T) {
	var guards idem.Guards
	name := []byte("shop-a")
	first, err := guards.Get(unsafe.String(&name[0], len(name)))
	require.NoError(t, err)
	copy(name, "shop-b")
	again, err := guards.Get("shop-a")
	require.NoError(t, err)
	require.Same(t, first, again)
}

func TestConcurrentCallsForANewQueueGetOneGuard(t *testing.T) {
	var guards idem.Guards
	var wg sync.WaitGroup
	all := make([]*idem.Generational, 16)
	wg.Add(len(all))
	for i := range all {
		go func() {
			defer wg.Done()
			all[i], _ = guards.Get("orders")
		}()
	}
	wg.Wait()
	require.NotNil(t, all[0])
	require.Len(t, slices.Compact(all), 1)
}

func TestGuardsAreListedInTheOrderOfTheirQueues(t *testing.T) {
	var guards idem.Guards
	for _, queue := range []string{"c", "a", "b"} {
		_, err := guards.Get(queue)
		require.NoError(t, err)
	}
	var queues []string
	for queue, guard := range guards.All() {
		want, err := guards.Get(queue)
		require.NoError(t, err)
		require.Same(t, want, guard)
		if queues = append(queues, queue); queue == "b" {
			break
		}
	}
	require.Equal(t, []string{"a", "b"}, queues)
}

func TestAGuardIsForQueuesThatDontSkipDuplicatesThemselves(t *testing.T) {
	var log bytes.Buffer
	old := slog.Default()
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	defer slog.SetDefault(old)

	var guards idem.Guards
	durable, err := guards.Get("durable", idem.WithMode(idem.Durable))
	require.NoError(t, err)
	complete(t, durable, idem.ID("a"), idem.ID("a"))
	require.Contains(t, log.String(), "level=WARN")
	require.Contains(t, log.String(), "queue=durable")

	_, err = guards.Get("local", idem.WithMode(idem.Local))
	require.ErrorIs(t, err, idem.ErrLocalEndpoint)
}

func TestWithLogger(t *testing.T) {
	var log bytes.Buffer
	withLogger := idem.WithLogger(slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug})))
	newGuard(t, idem.WithMode(idem.Durable), withLogger)
	require.Regexp(t, "level=WARN.*doesn't mean RabbitMQ's durable queues", log.String())

	guard, id := newGuard(t, withLogger), idem.IDAt("a", "orders")
	complete(t, guard, id)
	_, err := idem.Do(t.Context(), guard, id, nil)
	require.NoError(t, err)
	require.Contains(t, log.String(), `level=DEBUG msg="idem: duplicate skipped" queue=orders id=a`)

	_, err = idem.NewGenerational(idem.WithLogger(nil))
	require.ErrorIs(t, err, idem.ErrInvalidOption)
}

// Helpers for the tests of guards.

func newGuard(t testing.TB, opts ...idem.Option) *idem.Generational {
	t.Helper()
	g, err := idem.NewGenerational(append([]idem.Option{idem.WithLogger(slog.New(slog.DiscardHandler))}, opts...)...)
	require.NoError(t, err)
	return g
}

// newMockedGuard returns a guard and its clock, which only the test moves.
func newMockedGuard(t testing.TB, opts ...idem.Option) (*idem.Generational, *clock.Mock) {
	t.Helper()
	mock := clock.NewMock()
	return newGuard(t, append(opts, idem.WithClock(mock))...), mock
}

// newClockedGuard is newMockedGuard for tests with thousands of steps: the mock sleeps for a
// millisecond at each.
func newClockedGuard(t testing.TB, opts ...idem.Option) (*idem.Generational, *testClock) {
	t.Helper()
	clock := &testClock{now: time.Unix(1_000_000, 0)}
	return newGuard(t, append(opts, idem.WithClock(clock))...), clock
}

type testClock struct {
	mu  sync.Mutex
	now time.Time
}

func (c *testClock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

func (c *testClock) add(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = c.now.Add(d)
}

// begin claims a message that must be free.
func begin(t testing.TB, g idem.IdempotencyGuard, id idem.Identity) idem.Claim {
	t.Helper()
	claim, state := g.TryBegin(context.Background(), id)
	if state != idem.Begun {
		t.Fatalf("%.80v is %v", id, state)
	}
	return claim
}

// complete handles messages that must be free.
func complete(t testing.TB, g idem.IdempotencyGuard, ids ...idem.Identity) {
	t.Helper()
	for _, id := range ids {
		g.Complete(context.Background(), begin(t, g, id))
	}
}

// look returns what TryBegin answers, and changes nothing.
func look(g idem.IdempotencyGuard, id idem.Identity) idem.State {
	claim, state := g.TryBegin(context.Background(), id)
	g.Release(context.Background(), claim)
	return state
}

// numbered returns an identity of 36 bytes, like a UUID.
func numbered(i int) idem.Identity { return idem.ID(fmt.Sprintf("%036d", i)) }

func numberedUpTo(n int) []idem.Identity {
	ids := make([]idem.Identity, n)
	for i := range ids {
		ids[i] = numbered(i)
	}
	return ids
}

// requireBalance checks that every claim is accounted for.
func requireBalance(t testing.TB, s idem.Stats) {
	t.Helper()
	require.Equal(t, s.Begun, s.Completed+s.Released+s.LeasesExpired+uint64(s.InFlight), "%+v", s)
}
