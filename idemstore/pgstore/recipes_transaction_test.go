package pgstore_test

import (
	"cmp"
	"context"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemtest"
)

const insertRefund = "INSERT INTO refunds (cents) VALUES ($1)"

func (s *shop) refunded() int { return s.number("SELECT coalesce(sum(cents), 0) FROM refunds") }

func TestATransactionHelperJoinsTheHandlersTransaction(t *testing.T) {
	s := newShop(t)
	handle := func(ctx context.Context, _ *Delivery) error {
		assert.Error(t, withTx(ctx, s.pool, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, "INSERT INTO refunds (cents) VALUES (7)")
			assert.NoError(t, err)
			_, err = tx.Exec(ctx, insertRefund, -1)
			return err
		}))
		return withTx(ctx, s.pool, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, insertRefund, 500)
			return err
		})
	}
	require.NoError(t, handle(t.Context(), nil))
	assert.Equal(t, 500, s.refunded(), "on the pool")
	idemtest.TestHandler(t, s.InTx(pgx.TxOptions{}), handle, deliver(Order{Number: "1"}), s.refunded)
	assert.Equal(t, 1000, s.refunded(), "in the inbox")
	assert.Empty(t, s.log.Lines("savepoint"))
}

// Each case is a row of the table in docs/transaction.md. Its code writes through DB, and then fails.
func TestWhichTransactionTheCodeIsIn(t *testing.T) {
	s := newShop(t)
	inTx, claimFirst := s.InTx(pgx.TxOptions{}), &idemstore.ClaimFirst{Store: s.Store}
	guard, err := idemstore.NewGuard(s.Store, "guarded")
	require.NoError(t, err)
	defer func() { assert.NoError(t, guard.Close(t.Context())) }()

	type facts struct{ inTransaction, undone, hasID bool }
	var got facts
	code := func(ctx context.Context, _ *Delivery) error {
		db := pgstore.DB(ctx, s.pool)
		got = facts{inTransaction: db != s.pool, hasID: idemstore.IDFrom(ctx) != ""}
		return cmp.Or(errOf(db.Exec(ctx, insertRefund, 1)), errRefused)
	}
	for name, row := range map[string]struct {
		want   facts
		handle Handler
	}{
		"InTx":       {facts{inTransaction: true, undone: true, hasID: true}, idemstore.Inbox(inTx, "billing", code)},
		"ClaimFirst": {facts{hasID: true}, idemstore.Inbox(claimFirst, "billing", code)},
		"ClaimFirst inside InTx": {
			facts{inTransaction: true, undone: true, hasID: true},
			idemstore.Inbox(inTx, "billing", idemstore.Inbox(claimFirst, "charge", code)),
		},
		"withTx inside ClaimFirst": {facts{hasID: true}, idemstore.Inbox(claimFirst, "billing", func(ctx context.Context, d *Delivery) error {
			return withTx(ctx, s.pool, func(pgx.Tx) error { return code(ctx, d) })
		})},
		"BatchInbox": {facts{inTransaction: true, undone: true}, idemstore.BatchInbox(inTx, "billing", func(ctx context.Context, batch []*Delivery) error {
			return code(ctx, batch[0])
		}, idem.BatchOptions{})},
		"First": {facts{}, func(ctx context.Context, d *Delivery) error {
			return pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
				return cmp.Or(errOf(s.First(ctx, tx, "billing", idem.ID(d.ID))), code(ctx, d))
			})
		}},
		"a guard": {facts{}, func(ctx context.Context, d *Delivery) error {
			return errOf(idem.Do(ctx, guard, idem.ID(d.ID), func(ctx context.Context) error { return code(ctx, d) }))
		}},
		"AfterCommit": {facts{}, func(ctx context.Context, d *Delivery) (hookErr error) {
			_, err := idemstore.Do(ctx, inTx, "billing", idem.ID(d.ID), func(ctx context.Context) error {
				pgstore.AfterCommit(ctx, func(ctx context.Context) { hookErr = code(ctx, d) })
				return nil
			})
			return cmp.Or(err, hookErr)
		}},
	} {
		before := s.refunded()
		require.ErrorIs(t, row.handle(t.Context(), deliver(Order{Number: name})), errRefused, name)
		got.undone = s.refunded() == before
		assert.Equal(t, row.want, got, name)
	}
}

func TestStepsUnderDoEachRunOnce(t *testing.T) {
	s, errShipping := newShop(t), errors.New("shipping has failed")
	step := func(name string, cents int, result error) error {
		_, err := idemstore.Do(t.Context(), s.InTx(pgx.TxOptions{}), name, idem.ID("m1"), func(ctx context.Context) error {
			_, err := pgstore.DB(ctx, s.pool).Exec(ctx, insertRefund, cents)
			return cmp.Or(err, result)
		})
		return err
	}
	for _, result := range []error{errShipping, nil, nil} {
		require.NoError(t, step("billing", 500, nil))
		require.ErrorIs(t, step("shipping", 7, result), result)
	}
	assert.Equal(t, 507, s.refunded())
}

var errRefused = errors.New("the operation is refused")

// manager is a service's own transaction manager. It has no savepoints: an inner call joins the outer one.
type manager struct{ pgstore.DBTX }

type managerKey struct{}

func (m manager) do(ctx context.Context, fn func(context.Context) error) error {
	if ctx.Value(managerKey{}) != nil {
		return fn(ctx)
	}
	return pgx.BeginFunc(ctx, m.DBTX, func(tx pgx.Tx) error { return fn(context.WithValue(ctx, managerKey{}, tx)) })
}

func (m manager) refund(ctx context.Context, cents int) error {
	db, _ := ctx.Value(managerKey{}).(pgstore.DBTX)
	return errOf(cmp.Or(db, m.DBTX).Exec(ctx, insertRefund, cents))
}

func TestATransactionManagerOnContextDB(t *testing.T) {
	s := newShop(t)
	m := manager{pgstore.ContextDB(s.pool)}
	handle := func(ctx context.Context, _ *Delivery) error {
		pay := func(ctx context.Context) error { return m.refund(ctx, 500) }
		assert.ErrorIs(t, m.do(ctx, func(ctx context.Context) error { return cmp.Or(m.do(ctx, pay), errRefused) }), errRefused)
		return errors.Join(m.do(ctx, pay), m.refund(ctx, 1))
	}
	require.NoError(t, handle(t.Context(), nil))
	assert.Equal(t, 501, s.refunded(), "on the pool")
	idemtest.TestHandler(t, s.InTx(pgx.TxOptions{}), handle, deliver(Order{Number: "1"}), s.refunded)
	assert.Equal(t, 1002, s.refunded(), "in the inbox")
	assert.Empty(t, s.log.String())
}

func TestEachCallOfContextDBIsInTheTransaction(t *testing.T) {
	s := newShop(t)
	db := pgstore.ContextDB(s.pool)
	idemtest.TestHandler(t, s.InTx(pgx.TxOptions{}), func(ctx context.Context, _ *Delivery) error {
		var batch pgx.Batch
		batch.Queue(insertRefund, 1)
		rows, err := db.Query(ctx, insertRefund, 10)
		rows.Close()
		return errors.Join(err, db.SendBatch(ctx, &batch).Close(), db.QueryRow(ctx, insertRefund+" RETURNING 1", 100).Scan(nil),
			errOf(db.CopyFrom(ctx, pgx.Identifier{"refunds"}, []string{"cents"}, pgx.CopyFromRows([][]any{{1000}}))))
	}, deliver(Order{Number: "1"}), s.refunded)
	assert.Equal(t, 1111, s.refunded())
}
