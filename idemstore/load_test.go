//go:build go1.25

package idemstore_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/breaker"
)

// The tests of this file run in simulated time: a sleep is a handler's work or a slow call.

var discard = slog.New(slog.DiscardHandler)

// slowStore returns a store whose calls of these methods take d. One that gives up has no effect.
func slowStore(d time.Duration, methods ...string) *flaky {
	return &flaky{hook: func(ctx context.Context, method string, call func() error) error {
		if slices.Contains(methods, method) && rendersIn(d)(ctx, nil) != nil {
			return ctx.Err()
		}
		return call()
	}}
}

// invoices returns a next function that delivers these ids, a moment apart.
func invoices(ids ...string) func(context.Context) (*invoice, error) {
	return func(context.Context) (d *invoice, err error) {
		if time.Sleep(time.Millisecond); len(ids) == 0 {
			return nil, io.EOF
		}
		d, ids = newInvoice(ids[0]), ids[1:]
		return d, nil
	}
}

func TestADuplicateThatWaitsForItsGroupOutlastsTheWindow(t *testing.T) {
	for name, test := range map[string]struct {
		outcome idem.Outcome // of the original
		forget  time.Duration
		runs    int
	}{
		"Ack": {idem.Ack, 0, 1}, "Reject": {idem.Reject, 0, 2}, "Postpone": {idem.Postpone, 0, 2}, "Requeue": {idem.Requeue, 0, 2},
		"Forget": {idem.Ack, time.Second, 2}, "a late Forget": {idem.Ack, 9 * time.Minute, 2},
	} {
		for _, isShared := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				memory, _ := idem.NewGenerational()
				shared, _ := idemstore.NewGuard(idemstore.NewMemory(), "billing", idemstore.WithWindow(5*time.Minute))
				r := idem.Receiver[*invoice]{Guard: memory, Logger: discard, Group: func(*invoice) string { return "customer" }}
				if isShared {
					r.Guard = shared
				}
				var runs int
				r.Handle = func(ctx context.Context, d *invoice) error {
					if d.ID == "shipped" {
						if time.Sleep(test.forget); test.forget > 0 {
							paid, _ := newInvoice("paid").Identity()
							memory.Forget(paid)
							_, _ = shared.Forget(ctx, paid)
						}
						time.Sleep(10 * time.Minute)
						return nil
					}
					if runs++; test.outcome == idem.Requeue {
						return d.Requeue(ctx, errWork)
					}
					return idem.WithOutcome(nil, test.outcome)
				}
				require.NoError(t, r.Consume(t.Context(), 2, invoices("paid", "shipped", "paid")))
				assert.Equal(t, test.runs, runs, "%s, shared: %v", name, isShared)
			})
		}
	}
}

func TestWithCallTimeoutLetsClaimsTakeLonger(t *testing.T) {
	for claimTime, down := range map[time.Duration]bool{time.Second: false, time.Hour: true} {
		synctest.Test(t, func(t *testing.T) {
			g, err := idemstore.NewGuard(slowStore(claimTime, "Claim"), "billing", idemstore.WithCallTimeout(2*time.Second), idemstore.WithLogger(discard))
			require.NoError(t, err)
			c, _ := g.TryBegin(t.Context(), idem.ID("a"))
			assert.Equal(t, down, g.StoreDown())
			assert.Equal(t, min(claimTime, 4*time.Second), sinceStart())
			g.Release(t.Context(), c)
			require.NoError(t, g.Close(t.Context()))
		})
	}
	for _, d := range []time.Duration{499 * time.Millisecond, 5001 * time.Millisecond} {
		_, err := idemstore.NewGuard(idemstore.NewMemory(), "billing", idemstore.WithCallTimeout(d))
		assert.ErrorContains(t, err, "must be from 500ms to 5s")
	}
}

func TestACompletionTellsASlowStoreFromOneThatHangs(t *testing.T) {
	for name, test := range map[string]struct {
		store *flaky
		down  time.Duration // from when; 0 is never
	}{
		"slow":             {slowStore(4*time.Second, "Complete"), 0},
		"hangs":            {slowStore(time.Hour, "Complete", "Lookup"), time.Second},
		"only writes hang": {slowStore(time.Hour, "Complete"), 6 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			g, _ := idemstore.NewGuard(test.store, "billing", idemstore.WithLease(13*time.Second), idemstore.WithLogger(discard))
			c, _ := g.TryBegin(t.Context(), idem.ID("a"))
			go g.Complete(t.Context(), c)
			for !g.StoreDown() && sinceStart() < 12*time.Second {
				time.Sleep(10 * time.Millisecond)
				synctest.Wait()
			}
			assert.Equal(t, test.down > 0, g.StoreDown(), name)
			if test.down > 0 {
				assert.LessOrEqual(t, sinceStart(), test.down, name)
			}
			test.store.on(nil)
			require.NoError(t, g.Close(t.Context()), name)
			time.Sleep(time.Minute) // for the calls that hang
		})
	}
}

func TestClaimFirstGivesACompletionAThirdOfTheLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &idemstore.ClaimFirst{Store: slowStore(8*time.Second, "Complete"), Lease: 30 * time.Second, Logger: discard}
		runsNow(t, f, claimOf("a"))
		time.Sleep(time.Minute)
		isDone(t, f, claimOf("a"), "done now")
		require.NoError(t, f.Close(t.Context()))
	})
}

func TestQuarantineFindsAKillerAmongManyWorkersOnASmallPool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, pool, killer := new(flaky), make(chan struct{}, 4), newInvoice("killer")
		store.on(func(ctx context.Context, _ string, call func() error) error {
			select {
			case pool <- struct{}{}:
			case <-ctx.Done():
				return ctx.Err()
			}
			defer func() { <-pool }()
			time.Sleep(30 * time.Millisecond)
			return call()
		})
		for process := range 4 {
			handle := quarantined(crashing{store}, renders)
			var wg sync.WaitGroup
			for i := range 400 {
				wg.Go(func() { assert.NoError(t, handle(t.Context(), newInvoice(fmt.Sprint(process, "/", i)))) })
			}
			synctest.Wait()
			_ = handle(t.Context(), killer)
			wg.Wait()
			time.Sleep(quarantineLease)
		}
		assert.Equal(t, idem.Reject, killer.Settled())
	})
}

// lateClaims commits each claim after three seconds, though its caller has given up.
type lateClaims struct{ idemstore.Store }

func (s lateClaims) Claim(ctx context.Context, c idemstore.Claim, lease time.Duration) (bool, error) {
	time.AfterFunc(3*time.Second, func() { _, _ = s.Store.Claim(context.WithoutCancel(ctx), c, lease) })
	<-ctx.Done()
	return false, ctx.Err()
}

func TestQuarantineTakesNoLateWriteForADeath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := idemstore.NewMemory()
		require.NoError(t, quarantined(lateClaims{store}, renders)(t.Context(), newInvoice("a")))
		time.Sleep(2 * time.Second)
		require.Equal(t, 1, countMarks(t, store))
		time.Sleep(quarantineLease - time.Second)
		assert.Zero(t, countMarks(t, store), "by the time that the mark would count as left behind")
	})
}

func TestSuspectsThatKeepFailingTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := idemstore.NewMemory()
		r := oneAttempt(quarantined(store, rendersIn(time.Hour)), 10*time.Second)
		r.MaxAttempts, r.HoldTimeout, r.Backoff = 3, time.Hour, func(int) time.Duration { return time.Second }
		suspects := []*invoice{newInvoice("a"), newInvoice("b"), newInvoice("c")}
		for _, d := range suspects {
			die(t, store, d, 1)
		}
		start := time.Now()
		var wg sync.WaitGroup
		for _, d := range suspects {
			wg.Go(func() { assert.ErrorIs(t, r.Receive(t.Context(), d), context.DeadlineExceeded) })
		}
		wg.Wait()
		assert.InDelta(t, 6*50, time.Since(start).Seconds(), 30, "six retries of 10 seconds have a fifth of the time")
	})
}

func TestBatchInboxFindsARepeatedErrorInAnyTree(t *testing.T) {
	for name, wrap := range map[string]func(own, shared error) error{
		"two %w": func(own, shared error) error { return fmt.Errorf("%w: %w", own, shared) },
		"Join":   func(own, shared error) error { return errors.Join(own, shared) },
	} {
		synctest.Test(t, func(t *testing.T) {
			r := oneAttempt(idemstore.BatchInbox(idemtest.NewDB(), "billing", func(_ context.Context, batch []*invoice) error {
				time.Sleep(time.Second)
				results, broken := make(idem.BatchErrors, len(batch)), false
				for i, d := range batch {
					if broken = broken || d.ID == "broken"; broken { // as in a pgx.Batch
						results[i] = idem.WithOutcome(wrap(errors.New(d.ID), errWork), idem.Reject)
					}
				}
				return results.Err()
			}, idem.BatchOptions{}), 0)
			var rejected atomic.Int32
			r.Observe = func(_ context.Context, e idem.Event) {
				if e.Result == idem.Rejected {
					rejected.Add(1)
				}
			}
			require.NoError(t, r.Consume(t.Context(), 100, invoices("a", "b", "broken", "c", "d", "e")))
			assert.EqualValues(t, 1, rejected.Load(), name)
		})
	}
}

func TestASlowCompletionIsNotRepeatedWhileItRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var completions atomic.Int32
		store := slowStore(3*time.Second, "Complete")
		slow := store.hook
		store.on(func(ctx context.Context, method string, call func() error) error {
			if method == "Complete" {
				completions.Add(1)
			}
			return slow(ctx, method, call)
		})
		g, _ := idemstore.NewGuard(store, "billing", idemstore.FailClosed())
		c, _ := g.TryBegin(t.Context(), idem.ID("a"))
		g.Complete(t.Context(), c)
		assert.EqualValues(t, 2, completions.Load(), "a short call, and one that has the time")
		assert.Less(t, sinceStart(), 4*time.Second)
		require.NoError(t, g.Close(t.Context()))
	})
}

func TestSuspectsDoNotWaitForTheirTurnsOnceTheFaultIsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := idemstore.NewMemory()
		var faultEnds time.Time
		r := oneAttempt(quarantined(store, func(ctx context.Context, d *invoice) error {
			if time.Now().Before(faultEnds) {
				return idem.Transient(rendersIn(time.Hour)(ctx, d))
			}
			return rendersIn(100*time.Millisecond)(ctx, d)
		}), 10*time.Second)
		r.HoldTimeout = 2 * time.Hour
		failFor := func(fault time.Duration, suspects int) (recovery time.Duration) {
			for i := range suspects {
				die(t, store, newInvoice(fmt.Sprint(i)), 1)
			}
			faultEnds = time.Now().Add(fault)
			var wg sync.WaitGroup
			for i := range suspects {
				wg.Go(func() { assert.NoError(t, r.Receive(t.Context(), newInvoice(fmt.Sprint(i)))) })
			}
			wg.Wait()
			return time.Since(faultEnds)
		}
		assert.Less(t, failFor(10*time.Minute, 40), 5*time.Minute)
		assert.Less(t, failFor(time.Minute, 1), 2*time.Minute, "the earlier turns delay no later suspect")
	})
}

func TestAMessageRunsThoughItsMarkTookLongerThanTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := oneAttempt(quarantined(slowStore(time.Second, "Claim"), rendersIn(time.Second)), 3*time.Second)
		r.Observe = func(_ context.Context, e idem.Event) { assert.Equal(t, idem.Handled, e.Result, e.Err) }
		var wg sync.WaitGroup
		for i := range 400 {
			wg.Go(func() { assert.NoError(t, r.Receive(t.Context(), newInvoice(fmt.Sprint(i)))) })
		}
		wg.Wait()
	})
}

func TestACompletionThatWasTakenForSlowIsRepeatedBeforeTheStoreCountsAsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := slowStore(time.Hour, "Complete")
		time.AfterFunc(1100*time.Millisecond, func() { store.on(nil) }) // two calls are lost
		g, _ := idemstore.NewGuard(store, "billing", idemstore.FailClosed(), idemstore.WithLogger(discard))
		c, _ := g.TryBegin(t.Context(), idem.ID("a"))
		go g.Complete(t.Context(), c)
		for sinceStart() < 7*time.Second {
			time.Sleep(10 * time.Millisecond)
			require.False(t, g.StoreDown())
		}
		require.NoError(t, g.Close(t.Context()))
	})
}

// hangingCompletion is a guard that has claimed "a", on a store whose completions hang.
type hangingCompletion struct {
	*idemstore.Guard
	store *flaky
	claim idem.Claim
	calls atomic.Int32 // of the store, since it refuses claims
}

func newHangingCompletion(t *testing.T) *hangingCompletion {
	h := &hangingCompletion{store: slowStore(time.Hour, "Complete")}
	h.Guard, _ = idemstore.NewGuard(h.store, "billing", idemstore.WithLease(30*time.Second), idemstore.WithLogger(discard))
	h.claim, _ = h.TryBegin(t.Context(), idem.ID("a"))
	return h
}

// beginOutage makes the store refuse claims, and lets the guard notice.
func (h *hangingCompletion) beginOutage(t *testing.T) {
	hang := h.store.hook
	h.store.on(func(ctx context.Context, method string, call func() error) error {
		if h.calls.Add(1); method == "Claim" {
			return errWork
		}
		return hang(ctx, method, call)
	})
	c, _ := h.TryBegin(t.Context(), idem.ID("b"))
	h.Release(t.Context(), c)
	require.True(t, h.StoreDown())
}

func TestASlowCompletionObeysTheBreakerInAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHangingCompletion(t)
		h.Complete(t.Context(), h.claim) // which goes on in the background
		h.beginOutage(t)
		calls := h.calls.Load()
		time.Sleep(breaker.ProbeInterval - time.Millisecond)
		assert.Equal(t, calls, h.calls.Load(), "calls before the next probe")
		h.store.on(nil)
		require.NoError(t, h.Close(t.Context()))
		time.Sleep(time.Minute) // for the call that hangs
	})
}

func TestACompletionThatHangsSinceAnOutageIsRepeatedWhenTheStoreIsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHangingCompletion(t)
		h.beginOutage(t)
		time.Sleep(breaker.ProbeInterval)
		go h.Complete(t.Context(), h.claim)
		time.Sleep(750 * time.Millisecond) // its first call has timed out, and its second hangs
		h.store.on(nil)
		c, _ := h.TryBegin(t.Context(), idem.ID("c"))
		h.Release(t.Context(), c)
		require.False(t, h.StoreDown())
		require.NoError(t, h.Close(t.Context()))
		assert.Less(t, sinceStart(), 3*time.Second, "the call that hangs has 10 seconds")
		time.Sleep(time.Minute)
	})
}
