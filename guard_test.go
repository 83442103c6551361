package idem_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/benbjohnson/clock"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
)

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

func TestDuplicatesLateAreThoseFoundInTheOlderSet(t *testing.T) {
	g, mock := newMockedGuard(t, idem.WithWindow(time.Hour), idem.WithMaxTracked(1000))
	complete(t, g, idem.ID("a"))
	look(g, idem.ID("a"))
	mock.Add(30 * time.Minute)
	complete(t, g, idem.ID("b")) // begins a new set
	require.Zero(t, g.Stats().DuplicatesLate)
	look(g, idem.ID("b"))
	look(g, idem.ID("a"))
	require.EqualValues(t, 1, g.Stats().DuplicatesLate)
	require.EqualValues(t, 3, g.Stats().DuplicatesCompleted)
}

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
