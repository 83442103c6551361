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
