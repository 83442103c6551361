//go:build go1.25

package idemstore

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
)

// The tests of this file are about the release before a retry, on a store that fails in part.

// timeToRetry returns how long a message takes whose first run calls fault, and fails.
func timeToRetry(t *testing.T, s Store, fault func(*Guard), opts ...Option) time.Duration {
	start := time.Now()
	r, guard := newPaymentReceiver(t, s, nil, opts...)
	r.Handle = func(context.Context, payment) error {
		if time.Now().Equal(start) {
			fault(guard)
			return errDown
		}
		return nil
	}
	assert.NoError(t, r.Receive(t.Context(), newPayment()))
	took := time.Since(start)
	assert.NoError(t, closeWithin(t, guard, time.Hour))
	return took
}

// A guard doesn't wait for a claim that it has given up.
func TestARetryFailsOpenOnAReadOnlyStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := fullStore{newSharedStore()}
		require.Less(t, timeToRetry(t, s, func(*Guard) { s.cutFor(time.Minute) }), time.Second)
	})
}

func TestARetryDoesNotWaitForAnotherNodeOfACluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		s.node = GuardID("billing", order)
		took := timeToRetry(t, s, func(g *Guard) {
			s.down.Store(true)
			for i := range time.Duration(100) { // messages keep finding that node down
				time.AfterFunc(i*900*time.Millisecond, func() { g.TryBegin(t.Context(), order) })
			}
		}, FailClosed(), WithLease(time.Minute))
		require.Less(t, took, 2*time.Second)
	})
}

// undeletableStore refuses every release, as it would to a user who may not delete.
type undeletableStore struct{ *Memory }

func (undeletableStore) Release(context.Context, Claim) error { return errDown }

func TestAReleaseThatKeepsFailingEndsWithItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := undeletableStore{NewMemory()}
		g := newTestGuard(t, s)
		claim, _ := g.TryBegin(t.Context(), order)
		g.Release(t.Context(), claim)
		time.Sleep(defaultGuardLease - time.Second)
		require.True(t, handle(t, g, order))
		require.NoError(t, closeWithin(t, g, 5*time.Second))
		require.False(t, handle(t, newTestGuard(t, s), order))
	})
}

func TestAReleaseOnAFullStoreDoesNotHideTheOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := deletingStore{fullStore{newSharedStore()}}
		g := newTestGuard(t, s, FailClosed())
		claim, _ := g.TryBegin(t.Context(), idem.ID("backs off"))
		s.down.Store(true)
		time.Sleep(time.Minute) // claims expire, also of messages that other replicas have handled
		g.Release(t.Context(), claim)
		time.Sleep(2 * time.Second) // at the latest, it is repeated with success
		require.Equal(t, idem.InFlight, second(g.TryBegin(t.Context(), order)))
		time.Sleep(3*time.Second + probeEvery)
		s.down.Store(false)
		claim, state := g.TryBegin(t.Context(), order)
		g.Release(t.Context(), claim)
		require.Equal(t, idem.InFlight, state, "another replica's completion may be on its way")
	})
}

// deletingStore is a full store that still deletes, as Redis does.
type deletingStore struct{ fullStore }

func (s deletingStore) Release(ctx context.Context, c Claim) error { return s.Memory.Release(ctx, c) }
