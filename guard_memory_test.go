//go:build !race

package idem_test

import (
	"context"
	"math"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
)

// The memory that promise 9 speaks of. The race detector needs more.

// heapOf returns how many bytes the value that build returns keeps on the heap.
func heapOf[T any](build func() T) int {
	least := math.MaxInt
	for range 3 { // other things come and go meanwhile
		before := heap()
		value := build()
		least = min(least, heap()-before)
		runtime.KeepAlive(value)
	}
	return least
}

func heap() int {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

func TestPromise9ANewGuardTakesLessThan4KiB(t *testing.T) {
	const guards = 100
	for _, m := range []int{2, 100_000, 4_000_000} {
		size := heapOf(func() (all [guards]*idem.Generational) {
			for i := range all {
				all[i] = newGuard(t, idem.WithMaxTracked(m))
			}
			return all
		})
		require.Less(t, size/guards, 4096, "M=%d", m)
	}
}

func TestPromise9AUUIDTakesAtMost52BytesWithADozenDestinations(t *testing.T) {
	for _, m := range []int{2000, 20_000, 100_000} {
		for _, n := range []int{m * 95 / 100, 2 * m} { // nearly full, and in a flood
			ids := numberedUpTo(n)
			for i := range ids {
				ids[i].Destination = "SHIPMENTS/label-printer-zone-" + string(rune('a'+i%12))
			}
			size := heapOf(func() *idem.Generational {
				g := newGuard(t, idem.WithMaxTracked(m))
				complete(t, g, ids...)
				return g
			})
			t.Logf("M=%d after %d ids: %.1f bytes for each", m, n, float64(size)/float64(m))
			require.LessOrEqual(t, size, 52*m, "M=%d", m)
		}
	}
}

func TestEndlessDestinationsStayExactAndBounded(t *testing.T) {
	const m = 2000
	size := heapOf(func() *idem.Generational {
		g := newGuard(t, idem.WithMaxTracked(m))
		for i := range 10 * m {
			id := idem.IDAt("reply", numbered(i).ID+strings.Repeat("q", i%2*2000))
			complete(t, g, id)
			require.Equal(t, idem.Completed, look(g, id))
		}
		return g
	})
	require.Less(t, size, 60*m)
}

func TestPromise9ASteadyStateAllocatesNothing(t *testing.T) {
	ctx := context.Background()
	for _, length := range []int{36, 64, 65, 1000} {
		ids := numberedUpTo(10_000)
		for i := range ids {
			ids[i].Destination = strings.Repeat("d", length-36)
		}
		g, clock := newClockedGuard(t, idem.WithMaxTracked(2000), idem.WithWindow(2000), idem.WithLease(1000))
		held := make([]idem.Claim, 100)
		cycle := func() {
			for i, id := range ids {
				clock.add(1)
				claim, _ := g.TryBegin(ctx, id)
				g.Complete(ctx, held[i%len(held)])
				g.TryBegin(ctx, id)
				held[i%len(held)] = claim
				g.Release(ctx, claim)
				held[i%len(held)], _ = g.TryBegin(ctx, id)
			}
		}
		cycle()
		require.Zero(t, testing.AllocsPerRun(2, cycle), "ids of %d bytes", length)
	}
}

func TestPromise9MemoryIsGivenBackAfterAPeak(t *testing.T) {
	ctx, ids := context.Background(), numberedUpTo(20_000)
	idle := func(g *idem.Generational, clock *testClock) {
		clock.add(time.Hour)
		g.Stats()
	}
	quiet := func(g *idem.Generational, clock *testClock) {
		for i := range 1000 { // a message now and then
			clock.add(time.Second)
			complete(t, g, idem.IDAt(ids[i].ID, "later"))
		}
	}
	peaks := map[string]func(g *idem.Generational){
		"completed": func(g *idem.Generational) { complete(t, g, ids...) },
		"leaked": func(g *idem.Generational) {
			for _, id := range ids {
				begin(t, g, id)
			}
		},
		"released": func(g *idem.Generational) {
			claims := make([]idem.Claim, len(ids))
			for i, id := range ids {
				claims[i] = begin(t, g, id)
			}
			for _, claim := range claims {
				g.Release(ctx, claim)
			}
		},
	}
	for name, peak := range peaks {
		for after, pass := range map[string]func(*idem.Generational, *testClock){"idle": idle, "quiet": quiet} {
			size := heapOf(func() *idem.Generational {
				g, clock := newClockedGuard(t, idem.WithMaxTracked(200_000), idem.WithWindow(time.Minute), idem.WithLease(time.Minute))
				peak(g)
				pass(g, clock)
				return g
			})
			require.Less(t, size, 150_000, "%s, then %s", name, after)
		}
	}
}

func TestPromise6TheGuardKeepsNoneOfTheCallersMemory(t *testing.T) {
	const payload = 1 << 20
	size := heapOf(func() *idem.Generational {
		g := newGuard(t)
		for i := range 20 {
			message := numbered(i).ID + strings.Repeat("x", payload)
			complete(t, g, idem.ID(message[:36]), idem.ID(message[:100]))
			begin(t, g, idem.IDAt(message[:36], message[36:40]))
		}
		return g
	})
	require.Less(t, size, payload)
}

func TestForgottenAndReleasedIDsLeaveNothingBehind(t *testing.T) {
	ids := numberedUpTo(20_000)
	size := heapOf(func() *idem.Generational {
		g := newGuard(t, idem.WithMaxTracked(1000))
		for _, id := range ids {
			g.Release(context.Background(), begin(t, g, id))
			complete(t, g, id)
			require.True(t, g.Forget(id))
		}
		require.Zero(t, g.Stats().InFlight)
		require.Zero(t, g.Stats().Tracked)
		return g
	})
	require.Less(t, size, 80_000)
}
