package pgstore

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
)

// counted returns an app whose only round trips are those of its calls. It deletes no expired claims,
// and its pool doesn't ping a connection that was idle for a second.
func counted(t *testing.T) (*app, *pgtest.Proxy) {
	proxy := pgtest.NewProxy(t, pgtest.Addr())
	a := newApp(t, pgtest.MaxConns(1), proxy.Use(), func(cfg *pgxpool.Config) {
		cfg.ShouldPing = func(context.Context, pgxpool.ShouldPingParams) bool { return false }
	})
	a.sweeper.Delete = deleteNothing
	return a, proxy
}

func deleteNothing(context.Context) (int64, error) { return 0, nil }

// TestRoundTrips counts on the wire.
func TestRoundTrips(t *testing.T) {
	a, proxy := counted(t)
	trips := func(do func()) int {
		do() // prepares the statements
		before := proxy.RoundTrips()
		do()
		return proxy.RoundTrips() - before
	}
	plain := trips(func() {
		require.NoError(t, pgx.BeginFunc(t.Context(), a.pool, func(tx pgx.Tx) error {
			_, err := tx.Exec(t.Context(), a.sql("INSERT INTO %s.payments (note) VALUES ('x')"))
			return err
		}))
	})
	require.EqualValues(t, 3, plain, "BEGIN, the work, COMMIT")

	names := []string{"a", "b", "c", "d"}
	next := func() string { name := names[0]; names = names[1:]; return name }
	assert.Equal(t, plain, trips(func() { a.first(next(), a.pay) }), "with a claim")
	assert.Equal(t, plain, trips(func() {
		_, err := a.run("failed", func(ctx context.Context) ([]byte, error) { _, _ = a.pay(ctx); return nil, errWork })
		require.ErrorIs(t, err, errWork)
	}), "work that fails")
	assert.EqualValues(t, 2, trips(func() { a.again("a", "paid") }), "work that was done before")
	id := ""
	for layout := range idemstore.OrderedClaims + 1 {
		WithClaimLayout(layout)(a.Store)
		for _, handle := range inboxAndDo(a) {
			assert.Equal(t, plain, trips(func() { id += "m"; require.NoError(t, handle(t.Context(), id)) }), "a new message")
			assert.EqualValues(t, 2, trips(func() { _ = handle(t.Context(), id) }), "its duplicate")
		}
		assert.Equal(t, 2, trips(func() {
			id += "m"
			require.NoError(t, a.Runner.(idemstore.BatchRunner).RunBatch(t.Context(), "batch", []idem.Identity{{ID: id}}, time.Hour,
				func(context.Context, []bool) error { return nil }))
		}), "a batch without work")
	}
}

// inboxAndDo returns the two ways to handle the message with an id. Both have a fingerprint.
func inboxAndDo(a *app) [2]func(ctx context.Context, id string) error {
	pay := func(ctx context.Context) error {
		_, err := a.pay(ctx)
		return err
	}
	fingerprint := idemstore.NewFingerprint(1)
	inbox := idemstore.Inbox(a.Runner, "inbox", func(ctx context.Context, _ idem.Delivery) error { return pay(ctx) },
		idemstore.WithInboxFingerprint(func(idem.Delivery) idemstore.Fingerprint { return fingerprint }))
	return [2]func(context.Context, string) error{
		func(ctx context.Context, id string) error { return inbox(ctx, &inboxtest.Delivery{ID: id}) },
		func(ctx context.Context, id string) error {
			_, err := idemstore.Do(ctx, a.Runner, "do", idem.IDAt(id, "orders"), pay, idemstore.WithDoFingerprint(fingerprint))
			return err
		},
	}
}

func TestAheadCostsNoRoundTrip(t *testing.T) {
	a, proxy := counted(t)
	type key struct{}
	a.Runner = a.InTx(pgx.TxOptions{}, Ahead(func(ctx context.Context, b *pgx.Batch) {
		b.Queue("SELECT 42").QueryRow(func(row pgx.Row) error { return row.Scan(ctx.Value(key{})) })
	}))
	for i, name := range []string{"prepares the statements", "k"} {
		var balance int
		before := proxy.RoundTrips()
		rec, err := a.runIn(context.WithValue(t.Context(), key{}, &balance), name, func(context.Context) ([]byte, error) {
			assert.Equal(t, 42, balance)
			return nil, nil
		})
		require.NoError(t, err)
		require.Nil(t, rec)
		if i > 0 {
			assert.EqualValues(t, 2, proxy.RoundTrips()-before, "BEGIN, COMMIT")
		}
	}
}

// TestAheadFails: the work doesn't run, and may run later.
func TestAheadFails(t *testing.T) {
	a := newApp(t)
	fail := true
	a.Runner = a.InTx(pgx.TxOptions{}, Ahead(func(_ context.Context, b *pgx.Batch) {
		b.Queue("SELECT 1").QueryRow(func(pgx.Row) error {
			if fail {
				return errWork
			}
			return nil
		})
	}))
	_, err := a.run("k", a.pay)
	require.ErrorIs(t, err, errWork)
	assert.Zero(t, a.runs.Load())
	fail = false
	a.first("k", a.pay)
	fail = true
	a.again("k", "paid")
}
