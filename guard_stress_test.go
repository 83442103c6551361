package idem_test

import (
	"context"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
)

// concurrently calls fn from n goroutines, with a source of random numbers for each.
func concurrently(n int, fn func(rnd *rand.Rand)) {
	var wg sync.WaitGroup
	wg.Add(n)
	for i := range n {
		go func() {
			defer wg.Done()
			fn(rand.New(rand.NewPCG(uint64(i), 0)))
		}()
	}
	wg.Wait()
}

func TestOneHolderAtATimeAndNoneAfterCompletion(t *testing.T) {
	const ids = 500
	var held, completed [ids]atomic.Bool
	g, ctx := newGuard(t), context.Background()
	concurrently(8, func(rnd *rand.Rand) {
		for range 10_000 {
			i := rnd.IntN(ids)
			claim, state := g.TryBegin(ctx, numbered(i))
			if state != idem.Begun {
				continue
			}
			if held[i].Swap(true) || completed[i].Load() {
				t.Errorf("id %d began although it was held or completed", i)
			}
			runtime.Gosched()
			held[i].Store(false)
			if rnd.IntN(10) == 0 {
				completed[i].Store(true)
				g.Complete(ctx, claim)
			}
			g.Release(ctx, claim)
		}
	})
	requireBalance(t, g.Stats())
	require.Zero(t, g.Stats().InFlight)
}

func TestAllMethodsAtOnceWhileTheClockMoves(t *testing.T) {
	for _, m := range []int{2, 50, 5000} {
		g, clock := newClockedGuard(t, idem.WithMaxTracked(m), idem.WithWindow(1000), idem.WithLease(1000))
		claims := make(chan idem.Claim, 100)
		concurrently(8, func(rnd *rand.Rand) {
			for range 5000 {
				ctx, id := context.Background(), numbered(rnd.IntN(200))
				switch rnd.IntN(8) {
				case 0, 1, 2:
					if claim, state := g.TryBegin(ctx, id); state == idem.Begun {
						select {
						case claims <- claim:
						default: // never settled
						}
					}
				case 3, 4:
					select {
					case claim := <-claims:
						g.Complete(ctx, claim)
						g.Release(ctx, claim)
					default:
					}
				case 5:
					ctx, cancel := context.WithTimeout(ctx, time.Microsecond)
					_ = g.Wait(ctx, id)
					cancel()
				case 6:
					g.Forget(id)
					clock.add(time.Duration(rnd.IntN(100) - 10))
				case 7:
					s := g.Stats()
					if s.Tracked > m || s.InFlight > m || s.Begun != s.Completed+s.Released+s.LeasesExpired+uint64(s.InFlight) {
						t.Errorf("M=%d: %+v", m, s)
					}
				}
			}
		})
		clock.add(time.Hour)
		s := g.Stats()
		requireBalance(t, s)
		require.Zero(t, s.Tracked+s.InFlight)
		for i := range 200 {
			require.Equal(t, idem.Begun, look(g, numbered(i)))
		}
	}
}

// With the standard clock, whatever comes between two instructions.
func TestNoIDIsForgottenBeforeHalfTheWindow(t *testing.T) {
	const window, ids = 4 * time.Millisecond, 16
	g, start := newGuard(t, idem.WithWindow(window)), time.Now()
	var completed [ids]atomic.Int64
	concurrently(8, func(rnd *rand.Rand) {
		for time.Since(start) < 200*time.Millisecond {
			i := rnd.IntN(ids)
			claim, state := g.TryBegin(context.Background(), numbered(i))
			if state != idem.Begun {
				continue
			}
			if last := time.Duration(completed[i].Load()); last > 0 && time.Since(start)-last < window/2 {
				t.Errorf("forgotten after %v", time.Since(start)-last)
			}
			completed[i].Store(int64(time.Since(start)))
			g.Complete(context.Background(), claim)
		}
	})
}
