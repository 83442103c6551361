//go:build go1.25

package idemstore

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
)

// The tests of this file run in simulated time: a sleep is a handler's work or an outage.

// payment is a delivery that can be requeued.
type payment struct {
	*idem.AutoAck[string]
	counted bool
}

func newPayment() payment { return payment{AutoAck: idem.NewAutoAck("payment", idem.ID)} }

func (payment) Last() bool                           { return false }
func (p payment) CountsDeliveries() bool             { return p.counted }
func (payment) Requeue(context.Context, error) error { return nil }

func newPaymentReceiver(t *testing.T, s Store, handle func() error, opts ...Option) (*idem.Receiver[payment], *Guard) {
	quiet := slog.New(slog.DiscardHandler)
	guard, err := NewGuard(s, "billing", append(opts, WithLogger(quiet))...)
	require.NoError(t, err)
	return &idem.Receiver[payment]{
		Guard: guard, Logger: quiet, MaxAttempts: 5, Handle: func(context.Context, payment) error { return handle() },
	}, guard
}

func (s *sharedStore) cutFor(d time.Duration) {
	s.down.Store(true)
	time.AfterFunc(d, func() { s.down.Store(false) })
}

func TestARetryDoesNotRunOnALostClaim(t *testing.T) {
	for name, test := range map[string]struct {
		cut  time.Duration
		opts []Option
	}{
		"after a cut":               {20 * time.Second, []Option{FailClosed()}},
		"during a cut":              {10 * time.Minute, []Option{FailClosed()}},
		"after a cut, failing open": {20 * time.Second, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			var charges atomic.Int64
			providerBack := time.Now().Add(5 * time.Minute)
			charge := func() error {
				if time.Now().Before(providerBack) {
					return idem.Transient(errDown)
				}
				charges.Add(1)
				return nil
			}
			cutOff := newSharedStore()
			var replicas sync.WaitGroup
			for _, store := range []Store{cutOff, cutOff.Memory} {
				r, guard := newPaymentReceiver(t, store, charge, test.opts...)
				r.Guard = struct{ idem.IdempotencyGuard }{guard} // a wrapper hides its other methods
				replicas.Go(func() { assert.NoError(t, r.Receive(t.Context(), newPayment())) })
				time.Sleep(15 * time.Second)
			}
			cutOff.cutFor(test.cut)
			replicas.Wait()
			assert.EqualValues(t, 1, charges.Load(), name)
		})
	}
}

func TestARetryInAShortOutageDoesNotWaitForItsOwnLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, start := newSharedStore(), time.Now()
		r, _ := newPaymentReceiver(t, store, func() error {
			if time.Now().Equal(start) {
				store.cutFor(2 * time.Second)
				return errDown
			}
			return nil
		}, FailClosed(), WithLease(10*time.Minute))
		require.NoError(t, r.Receive(t.Context(), newPayment()))
		require.Less(t, time.Since(start), 5*time.Second)
	})
}

func TestWaitingForTheStoreIsNotFailing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, d := newSharedStore(), newPayment()
		r, _ := newPaymentReceiver(t, store, func() error { store.down.Store(true); return errDown }, FailClosed())
		require.Error(t, r.Receive(t.Context(), d))
		require.NotEqual(t, idem.Reject, d.Settled())
	})
}

func TestAStoreThatIsDownForHoldTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, d := newSharedStore(), newPayment()
		r, _ := newPaymentReceiver(t, store, func() error { return nil }, FailClosed())
		store.cutFor(time.Hour)
		require.ErrorContains(t, r.Receive(t.Context(), d), "the guard's store is down")
		d.counted = true
		_ = r.Receive(t.Context(), d)
		require.False(t, store.down.Load(), "each requeue during the outage would use up a delivery")
	})
}

func TestACompletionThatWaitsForTheStoreShowsInTheStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newSharedStore()
		r, _ := newPaymentReceiver(t, store, func() error { store.cutFor(time.Minute); return nil }, FailClosed())
		time.AfterFunc(30*time.Second, func() { assert.Equal(t, 1, r.Status().Waiting) })
		require.NoError(t, r.Receive(t.Context(), newPayment()))
		require.Zero(t, r.Status().Waiting)
	})
}

func TestAnIdleGuardNoticesThatTheStoreIsBack(t *testing.T) {
	for _, outage := range []time.Duration{2 * time.Second, 10 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			store := newSharedStore()
			_, guard := newPaymentReceiver(t, store, nil)
			claim, _ := guard.TryBegin(t.Context(), idem.ID("a"))
			store.cutFor(outage)
			guard.Release(t.Context(), claim)
			time.Sleep(outage - time.Millisecond)
			require.True(t, guard.StoreDown())
			time.Sleep(2 * time.Second)
			require.False(t, guard.StoreDown())
			calls := store.calls.Load()
			time.Sleep(time.Hour)
			require.Equal(t, calls, store.calls.Load(), "the probes end")
		})
	}
}

func TestAClosedGuardStopsProbing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newSharedStore()
		_, guard := newPaymentReceiver(t, store, nil, FailClosed())
		store.down.Store(true)
		guard.TryBegin(t.Context(), idem.ID("a"))
		require.NoError(t, guard.Close(t.Context()))
		calls := store.calls.Load()
		time.Sleep(time.Hour)
		require.Equal(t, calls, store.calls.Load())
	})
}

// lateStore ignores its deadline, and responds to a claim when that has expired.
type lateStore struct{ *Memory }

func (s lateStore) Claim(ctx context.Context, c Claim, lease time.Duration) (bool, error) {
	defer time.Sleep(lease)
	return s.Memory.Claim(ctx, c, lease)
}

func TestAClaimThatExpiredBeforeItsResponseDoesNotBegin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, guard := newPaymentReceiver(t, lateStore{NewMemory()}, nil, FailClosed())
		_, state := guard.TryBegin(t.Context(), idem.ID("a"))
		require.Equal(t, idem.InFlight, state)
	})
}

// The run begins during a short cut, without a claim, and goes on long after it. A release
// that has failed precedes the other writes of its id.
func TestARunThatFailedOpenIsClaimedWhenTheStoreIsBack(t *testing.T) {
	for name, isRetry := range map[string]bool{"a new message": false, "a retry": true} {
		synctest.Test(t, func(t *testing.T) {
			cutOff, id := newSharedStore(), idem.ID("a")
			_, guard := newPaymentReceiver(t, cutOff, nil)
			_, other := newPaymentReceiver(t, cutOff.Memory, nil)
			var claim idem.Claim
			if isRetry {
				claim, _ = guard.TryBegin(t.Context(), id)
			}
			cutOff.cutFor(2 * time.Second)
			for range 2 { // what a Receiver does before each attempt
				guard.Release(t.Context(), claim)
				claim, _ = guard.TryBegin(t.Context(), id)
			}
			time.Sleep(3 * time.Second)
			for range 30 {
				duplicate, state := other.TryBegin(t.Context(), id)
				other.Release(t.Context(), duplicate)
				assert.Equal(t, idem.InFlight, state, name)
				time.Sleep(time.Second)
			}
			guard.Complete(t.Context(), claim)
		})
	}
}

func TestAGuardDoesNotTakeItsUnreleasedClaimForAnothers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, log := newSharedStore(), new(testkit.Log)
		guard, err := NewGuard(store, "billing", WithLogger(log.Logger()))
		require.NoError(t, err)
		claim, _ := guard.TryBegin(t.Context(), idem.ID("a"))
		store.cutFor(2 * time.Second)
		guard.Release(t.Context(), claim)
		claim, _ = guard.TryBegin(t.Context(), idem.ID("a"))
		guard.Complete(t.Context(), claim)
		require.NoError(t, guard.Close(t.Context()))
		require.NotContains(t, log.String(), "handled twice")
	})
}

// slowRenewals is a store whose response to a renewal is late.
type slowRenewals struct{ *Memory }

func (s slowRenewals) Renew(ctx context.Context, c Claim, lease time.Duration) (bool, error) {
	defer time.Sleep(400 * time.Millisecond)
	return s.Memory.Renew(ctx, c, lease)
}

func TestARunningClaimAlwaysHasTwoThirdsOfItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := slowRenewals{NewMemory()}
		guard := newTestGuard(t, store, WithLease(3*time.Second))
		claim, _ := guard.TryBegin(t.Context(), order)
		defer guard.Release(t.Context(), claim)
		for range 100 {
			time.Sleep(100 * time.Millisecond)
			rec, _, err := store.Lookup(t.Context(), GuardID("billing", order))
			require.NoError(t, err)
			require.GreaterOrEqual(t, rec.Left, 2*time.Second)
		}
	})
}

// unrejectable is a payment without a place for dead letters.
type unrejectable struct{ payment }

func (unrejectable) Reject(context.Context, error) error { return errDown }

func TestAnOutageOfTheStoreDoesNotShortenABackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, d, start := newSharedStore(), newPayment(), time.Now()
		guard := newTestGuard(t, store)
		d.counted = true // so it stays beyond HoldTimeout while the store is down
		r := &idem.Receiver[unrejectable]{
			Guard: guard, Logger: guard.Logger(), MaxAttempts: 1, HoldTimeout: time.Minute,
			Backoff: func(int) time.Duration { return 2 * time.Minute },
			Handle: func(context.Context, unrejectable) error {
				if time.Now().Equal(start) {
					return errDown
				}
				return nil
			},
		}
		time.AfterFunc(time.Second, func() { store.cutFor(3 * time.Minute); handle(t, guard, order) })
		assert.NoError(t, r.Receive(t.Context(), unrejectable{d}))
		assert.Equal(t, 2*time.Minute, time.Since(start))
		require.NoError(t, guard.Close(t.Context()))
	})
}
