package mongostore_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/storetest"
	"github.com/idem-go/idem/idemstore/mongostore"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

func TestSuites(t *testing.T) {
	t.Parallel()
	runSuites(t, newApp(t))
}

func runSuites(t *testing.T, a *app) {
	t.Run("Store", func(t *testing.T) { idemtest.TestStore(t, func(*testing.T) idemstore.Store { return a.Store }) })
	t.Run("InTx", func(t *testing.T) { idemtest.TestRunner(t, func(*testing.T) idemstore.Runner { return a.InTx() }) })
	t.Run("ClaimFirst", func(t *testing.T) {
		idemtest.TestRunner(t, func(*testing.T) idemstore.Runner { return &idemstore.ClaimFirst{Store: storetest.Patient(a.Store)} })
	})
	t.Run("Guard", func(t *testing.T) {
		idemtest.TestGuard(t, func(t testing.TB) idem.IdempotencyGuard {
			guard, err := idemstore.NewGuard(storetest.Patient(a.Store), testkit.Name(), idemstore.WithLease(long))
			require.NoError(t, err)
			return guard
		})
	})
	t.Run("Outbox", func(t *testing.T) {
		idemtest.TestOutbox(t, func(_ *testing.T, name string) idemtest.OutboxSetup {
			outbox := mongostore.NewOutbox(a.db, "$"+name)
			return idemtest.OutboxSetup{Store: outbox, Admin: outbox, InTx: func(ctx context.Context, work func(idemtest.EnqueueFunc) error) error {
				return a.withTransaction(ctx, func(ctx context.Context) error {
					return work(func(msgs ...idemoutbox.Message) error { return outbox.Enqueue(ctx, msgs...) })
				})
			}}
		})
	})
	t.Run("Handler", func(t *testing.T) {
		handle := func(ctx context.Context, _ idem.Delivery) error { return errors.Join(a.pay(ctx), a.enqueue(ctx)) }
		idemtest.TestHandler(t, a.InTx(), handle, idem.Delivery(idemtest.NewDelivery("m1", 0)), func() int { return a.count("payments") + a.count("idem_outbox") })
	})
}

func TestEachWayDoesItsWorkOnce(t *testing.T) {
	t.Parallel()
	a, ctx := newApp(t), t.Context()
	work := func(ctx context.Context) error { return errors.Join(a.pay(ctx), a.enqueue(ctx)) }
	quarantined := idemstore.Quarantine(storetest.Patient(a.Store), "suspects", idemstore.Inbox(a.InTx(), "suspects", func(ctx context.Context, _ idem.Delivery) error { return work(ctx) }))
	endpoint, err := idemhttp.New(a.InTx(), "pay", idemhttp.Policy{Scope: func(*http.Request) string { return "ann" }})
	require.NoError(t, err)
	for _, first := range []bool{true, false} {
		ran, err := idemstore.Do(ctx, a.InTx(), "billing", idem.ID("m1"), work)
		require.NoError(t, err)
		assert.Equal(t, first, ran)

		receipt, err := idemstore.Once(ctx, a.InTx(), claimOf("once"), long, func(ctx context.Context) (bool, error) { return first, work(ctx) })
		require.NoError(t, err)
		assert.True(t, receipt)

		d := idemtest.NewDelivery("m1", 0)
		require.NoError(t, (&idem.Receiver[idem.Delivery]{Handle: quarantined}).Receive(ctx, d))
		assert.Equal(t, idem.Ack, d.Settled())

		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil)
		r.Header.Set("Idempotency-Key", "k1")
		endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			assert.NoError(t, work(r.Context()))
			_, _ = io.WriteString(w, "paid")
		})).ServeHTTP(w, r)
		assert.Equal(t, "paid", w.Body.String())
	}
	assert.Equal(t, []int{4, 4}, []int{a.count("payments"), a.count("idem_outbox")})
	assert.Empty(t, a.log.String())
}

func TestBatchInboxIsRefused(t *testing.T) {
	t.Parallel()
	var ran atomic.Bool
	handle := idemstore.BatchInbox(newApp(t).InTx(), "billing", func(context.Context, []idem.Delivery) error { ran.Store(true); return nil }, idem.BatchOptions{})
	err := handle(t.Context(), idemtest.NewDelivery("m1", 0))
	assert.ErrorIs(t, err, idem.ErrInvalidOption)
	assert.Regexp(t, "mongostore.* must be a BatchRunner", err)
	assert.False(t, ran.Load())
}
