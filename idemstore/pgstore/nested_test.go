package pgstore

import (
	"context"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/storetest"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
	"github.com/idem-go/idem/internal/enclosing"
	"github.com/idem-go/idem/internal/testkit"
)

func TestClaimOfTheWorkAroundItIsRefused(t *testing.T) {
	a, other := newApp(t), newApp(t)
	secondDatabase := pgtest.Pool(t, testkit.Postgres.URL(), func(cfg *pgxpool.Config) {
		cfg.ConnConfig.Database = map[bool]string{false: "postgres", true: "template1"}[cfg.ConnConfig.Database == "postgres"]
	})
	id := idem.IDAt("1", "orders")
	pay := func(ctx context.Context) error { _, err := a.pay(ctx); return err }
	inner := func(ctx context.Context) error {
		tx, _ := Tx(ctx, a.pool)
		_, err := idemstore.Do(ctx, a.Runner, "billing", id, pay)
		assert.ErrorIs(t, err, enclosing.ErrOwnClaim)
		assert.False(t, idem.IsTransient(err), "it would stall its group")
		_, err = a.First(ctx, tx, "billing", id)
		assert.ErrorIs(t, err, enclosing.ErrOwnClaim)
		_, err = a.FirstBatch(ctx, tx, "billing", []idem.Identity{idem.IDAt("2", "orders"), id})
		assert.ErrorIs(t, err, enclosing.ErrOwnClaim)
		assert.ErrorIs(t, pgx.BeginFunc(ctx, a.pool, func(own pgx.Tx) error {
			_, err := a.First(ctx, own, "billing", id)
			return err
		}), enclosing.ErrOwnClaim)

		assert.NotErrorIs(t, pgx.BeginFunc(ctx, secondDatabase, func(own pgx.Tx) error {
			_, err := a.First(ctx, own, "billing", id)
			return err
		}), enclosing.ErrOwnClaim)

		ran, err := idemstore.Do(ctx, New(a.pool, WithSchema(other.schema)).InTx(pgx.TxOptions{}), "billing", id, pay)
		assert.True(t, ran, "in another table")
		return errors.Join(err, errWork)
	}
	_, err := idemstore.Do(t.Context(), a.Runner, "billing", id, func(ctx context.Context) error {
		_, err := idemstore.Do(ctx, a.Runner, "shipping", id, inner)
		return err
	})
	assert.EqualError(t, err, errWork.Error())
	err = a.Runner.(idemstore.BatchRunner).RunBatch(t.Context(), "billing", []idem.Identity{id}, long,
		func(ctx context.Context, _ []bool) error { return inner(ctx) })
	assert.EqualError(t, err, errWork.Error())
}

// Two Runs in goroutines whose calls happen not to meet: the second one's rollback takes the first one's row.
func TestRunDoesNotCommitWithoutItsWrite(t *testing.T) {
	a := newApp(t)
	_, err := a.run("outer", func(ctx context.Context) ([]byte, error) {
		_, _ = a.runIn(ctx, "first", func(firstCtx context.Context) ([]byte, error) {
			_, _ = a.runIn(ctx, "second", func(context.Context) ([]byte, error) {
				_, _ = a.pay(firstCtx)
				return nil, errWork
			})
			return nil, nil
		})
		return nil, nil
	})
	assert.ErrorIs(t, err, errSiblingRollback)
	assert.Zero(t, a.claims())
}

func TestFailedRunWithOpenRowsDoesNotCommit(t *testing.T) {
	a := newApp(t)
	_, err := a.run("outer", func(ctx context.Context) ([]byte, error) {
		var rows pgx.Rows
		_, _ = a.runIn(ctx, "inner", func(ctx context.Context) ([]byte, error) {
			rows, _ = DB(ctx, a.pool).Query(ctx, "SELECT 1")
			return nil, errWork
		})
		rows.Close()
		return nil, nil
	})
	assert.ErrorIs(t, err, errRowsOpen)
	assert.Zero(t, a.claims())
}

func TestWarningsOfEventsThatMayBeLost(t *testing.T) {
	a := newApp(t)
	log := a.observed()
	outbox := a.Outbox("billing")
	require.NoError(t, outbox.Migrate(t.Context()))
	enqueue := func(ctx context.Context) ([]byte, error) {
		return nil, outbox.Enqueuer(a.pool).Enqueue(ctx, idemoutbox.Message{Topic: "declined", Body: []byte("{}")})
	}
	calls := &idemstore.ClaimFirst{Store: storetest.Patient(a.Store)}
	underClaimFirst := func(name string, work func(context.Context) ([]byte, error)) func(context.Context) ([]byte, error) {
		return func(ctx context.Context) ([]byte, error) {
			_, err := calls.Run(ctx, claimOf(name), long, work)
			return nil, err
		}
	}

	_, err := underClaimFirst("around", func(ctx context.Context) ([]byte, error) {
		_, err := a.runIn(ctx, "inside", func(ctx context.Context) ([]byte, error) {
			_, err := a.pay(ctx)
			require.NoError(t, err)
			return enqueue(ctx)
		})
		return nil, err
	})(t.Context())
	require.NoError(t, err)
	a.first("read", underClaimFirst("charge 1", func(ctx context.Context) ([]byte, error) {
		return nil, DB(ctx, a.pool).QueryRow(ctx, "SELECT 1").Scan(nil)
	}))
	require.Empty(t, log.String())

	a.first("event", underClaimFirst("charge 2", enqueue))
	a.first("row", underClaimFirst("charge 3", a.pay))
	assert.Len(t, log.Lines(warnUnderClaimFirst, "nested_test.go"), 1)
	assert.Len(t, log.Lines(warnUnderClaimFirst, "app_test.go"), 1)

	a.first("deferred Rollback", func(ctx context.Context) ([]byte, error) {
		tx, err := Begin(ctx, a.pool)
		require.NoError(t, err)
		defer tx.Rollback(ctx)
		return enqueue(ctx)
	})
	assert.Len(t, log.Lines(warnUndone, "nested_test.go"), 1)
}

// failsLookups is a tracer that ends the context of each look-up of a claim.
type failsLookups struct{ lookup string }

func (f failsLookups) TraceQueryStart(ctx context.Context, _ *pgx.Conn, q pgx.TraceQueryStartData) context.Context {
	if q.SQL != f.lookup {
		return ctx
	}
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	return ctx
}

func (failsLookups) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

func TestFailedLookupOfAnInnerClaimIsReported(t *testing.T) {
	a := newApp(t)
	pool := pgtest.Pool(t, testkit.Postgres.URL(), func(cfg *pgxpool.Config) { cfg.ConnConfig.Tracer = failsLookups{a.Store.sql.lookup} })
	runner := New(pool, WithSchema(a.schema)).InTx(pgx.TxOptions{})
	inner := idemstore.Claim{ID: idemstore.NewID("inner")}
	_, err := runner.Run(t.Context(), idemstore.Claim{}, long, func(ctx context.Context) (_ []byte, err error) {
		for range 2 {
			_, err = runner.Run(ctx, inner, long, func(context.Context) ([]byte, error) { return nil, nil })
		}
		return nil, err
	})
	assert.ErrorContains(t, err, "pgstore: look-up: ")
}
