package idem_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
)

// model knows the time of each id, and nothing of generations. Of every answer of the
// guard it says whether the promises allow it. Where they leave room it believes the
// guard.
type model struct {
	t         *testing.T
	g         *idem.Generational
	clock     *testClock
	now       time.Duration // how far the clock has come forward
	w, l      time.Duration
	m         int
	ids       []idem.Identity
	completed map[idem.Identity]*completion
	inFlight  map[idem.Identity]*flight
	claims    []idem.Claim // all that were given
	count     int          // of completions
	log       *testkit.Log
}

type completion struct {
	at      time.Duration
	count   int
	newer   int  // ids that were completed later, and not forgotten
	crowded bool // there have been M/2 of them
}

type flight struct {
	claim   idem.Claim
	at      time.Duration
	crowded bool // more than M/2 were in flight since
}

func newModel(t *testing.T, m int, w, l time.Duration) *model {
	log := new(testkit.Log)
	g, clock := newClockedGuard(t, idem.WithMaxTracked(m), idem.WithWindow(w), idem.WithLease(l), idem.WithLogger(log.Logger()))
	model := &model{
		t: t, g: g, clock: clock, m: m, w: w, l: l, log: log,
		completed: map[idem.Identity]*completion{}, inFlight: map[idem.Identity]*flight{},
	}
	for i := range m % 3 * 45 { // so that all, some or none of the model's destinations get a number
		look(g, idem.IDAt("reply", fmt.Sprint(i)))
	}
	for i := range 2*m + 3 {
		model.ids = append(model.ids, idem.IDAt(fmt.Sprint(i/7), strings.Repeat("d", i%7*15)))
	}
	return model
}

// step does one thing. Arg chooses the id, or how much time passes.
func (m *model) step(action, arg byte) {
	id := m.ids[int(arg)%len(m.ids)]
	switch action % 16 {
	case 0, 1, 2, 3, 4:
		m.begin(id)
	case 5, 6, 7, 8:
		m.begin(id) // to know whether its claim still counts
		if f := m.inFlight[id]; f != nil {
			m.g.Complete(context.Background(), f.claim)
			m.count++
			for _, c := range m.completed {
				c.newer++
				c.crowded = c.crowded || c.newer >= m.m/2
			}
			m.completed[id] = &completion{at: m.now, count: m.count}
			delete(m.inFlight, id)
		}
	case 9:
		m.begin(id)
		if f := m.inFlight[id]; f != nil {
			m.g.Release(context.Background(), f.claim)
			delete(m.inFlight, id)
		}
	case 10:
		m.settleOld(int(arg), action < 128)
	case 11:
		m.forget(id)
	case 12, 13:
		m.now += time.Duration(arg % 8)
		m.clock.add(time.Duration(arg % 8))
	case 14:
		m.now += time.Duration(arg)
		m.clock.add(time.Duration(arg))
	case 15:
		m.clock.add(-time.Second - time.Duration(arg)) // time goes on from there
	}
	m.checkStats()
}

func (m *model) mustKnow(id idem.Identity) bool {
	c, ok := m.completed[id]
	return ok && m.now-c.at < m.w/2 && !c.crowded
}

func (m *model) mayKnow(id idem.Identity) bool {
	c, ok := m.completed[id]
	return ok && m.now-c.at < m.w
}

func (m *model) mustHold(id idem.Identity) bool {
	f := m.inFlight[id]
	return f != nil && !f.crowded && m.now-f.at < m.l
}

func (m *model) mayHold(id idem.Identity) bool {
	f := m.inFlight[id]
	return f != nil && m.now-f.at < 2*m.l
}

func (m *model) begin(id idem.Identity) {
	claim, state := m.g.TryBegin(context.Background(), id)
	switch state {
	case idem.Completed:
		require.True(m.t, m.mayKnow(id), "completed")
	case idem.InFlight:
		require.True(m.t, m.mayHold(id), "in flight")
		require.False(m.t, m.mustKnow(id), "in flight")
	case idem.Begun:
		require.False(m.t, m.mustKnow(id), "begun although completed")
		require.False(m.t, m.mustHold(id), "begun although in flight")
		delete(m.completed, id)
		m.inFlight[id] = &flight{claim: claim, at: m.now}
		m.claims = append(m.claims, claim)
		if len(m.inFlight) > m.m/2 {
			for _, f := range m.inFlight {
				f.crowded = true
			}
		}
	}
}

// settleOld settles a claim that doesn't count any more.
func (m *model) settleOld(n int, complete bool) {
	if len(m.claims) == 0 {
		return
	}
	claim := m.claims[n%len(m.claims)]
	if f := m.inFlight[claim.Identity()]; f != nil && f.claim == claim {
		return
	}
	before := m.g.Stats()
	if complete {
		m.g.Complete(context.Background(), claim)
	} else {
		m.g.Release(context.Background(), claim)
	}
	require.Equal(m.t, before, m.g.Stats())
}

func (m *model) forget(id idem.Identity) {
	must, may := m.mustKnow(id), m.mayKnow(id)
	forgotten := m.g.Forget(id)
	require.True(m.t, forgotten || !must, "not forgotten")
	require.True(m.t, !forgotten || may, "forgotten")
	for _, c := range m.completed {
		if forgotten && c.count < m.completed[id].count {
			c.newer--
		}
	}
	delete(m.completed, id)
}

func (m *model) checkStats() {
	s := m.g.Stats()
	requireBalance(m.t, s)
	require.Equal(m.t, s.LeasesExpired > 0, len(m.log.Lines("duplicates can run")) > 0, "a dropped claim is logged")
	require.LessOrEqual(m.t, s.Tracked, min(m.m, len(m.completed)))
	require.LessOrEqual(m.t, s.InFlight, min(m.m, len(m.inFlight)))
	require.LessOrEqual(m.t, s.Horizon, m.w-m.w/2)
	require.GreaterOrEqual(m.t, s.Horizon, time.Duration(0))
}

func TestTheGuardAgreesWithAModelInRandomSteps(t *testing.T) {
	for seed := range testkit.ByTier[uint64](100, 30, 1000) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		m, w, l := 2+rnd.IntN(40), time.Duration(1+rnd.IntN(60)), time.Duration(1+rnd.IntN(60))
		t.Run(fmt.Sprintf("seed=%d,M=%d,W=%d,L=%d", seed, m, w, l), func(t *testing.T) {
			model := newModel(t, m, w, l)
			for range 600 {
				model.step(byte(rnd.Uint32()), byte(rnd.Uint32()))
			}
		})
	}
}

// FuzzGuard plays two bytes a step. Run it with go test -fuzz=FuzzGuard.
func FuzzGuard(f *testing.F) {
	f.Add(uint8(4), uint8(10), uint8(10), []byte{0, 1, 5, 1, 14, 5, 0, 1, 15, 200, 0, 1})
	f.Add(uint8(0), uint8(0), uint8(0), []byte{0, 0, 0, 1, 0, 2, 5, 0, 5, 1, 5, 2, 11, 0})
	f.Fuzz(func(t *testing.T, m, w, l uint8, steps []byte) {
		model := newModel(t, 2+int(m), 1+time.Duration(w), 1+time.Duration(l))
		for ; len(steps) >= 2; steps = steps[2:] {
			model.step(steps[0], steps[1])
		}
	})
}

// FuzzIdentities checks that two messages are the same exactly if their identities are.
func FuzzIdentities(f *testing.F) {
	f.Add("ab", "c", "a", "bc")
	f.Add(strings.Repeat("a", 64), "", strings.Repeat("a", 63), "a")
	f.Add(strings.Repeat("a", 65), "\x00", strings.Repeat("a", 65), "")
	f.Fuzz(func(t *testing.T, id1, destination1, id2, destination2 string) {
		a, b := idem.IDAt(id1, destination1), idem.IDAt(id2, destination2)
		g := newGuard(t)
		complete(t, g, a)
		require.Equal(t, a == b && a.ID != "", look(g, b) == idem.Completed)
	})
}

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

// atOwnQueue returns ids for whose destinations the callers race, with more of them than get a number.
func atOwnQueue(i int) idem.Identity { return idem.IDAt(fmt.Sprint(i%2), fmt.Sprint("queue-", i/2)) }

func TestOneHolderAtATimeAndNoneAfterCompletion(t *testing.T) {
	const ids = 500
	var held, completed [ids]atomic.Bool
	g, ctx := newGuard(t), context.Background()
	concurrently(8, func(rnd *rand.Rand) {
		for range 10_000 {
			i := rnd.IntN(ids)
			claim, state := g.TryBegin(ctx, atOwnQueue(i))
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
		var log testkit.Log
		g, clock := newClockedGuard(t, idem.WithMaxTracked(m), idem.WithWindow(1000), idem.WithLease(1000), idem.WithLogger(log.Logger()))
		claims := make(chan idem.Claim, 100)
		concurrently(8, func(rnd *rand.Rand) {
			for range 5000 {
				ctx, id := context.Background(), atOwnQueue(rnd.IntN(200))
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
		require.Equal(t, s.LeasesExpired > 0, len(log.Lines("duplicates can run")) > 0)
		for i := range 200 {
			require.Equal(t, idem.Begun, look(g, atOwnQueue(i)))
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
