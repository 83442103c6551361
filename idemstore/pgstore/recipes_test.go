package pgstore_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

// shop is a schema with the tables of the recipes.
type shop struct {
	*pgstore.Store
	t           *testing.T
	schema, dsn string
	pool        *pgxpool.Pool
	log         testkit.Log
}

func newShop(t *testing.T) *shop {
	s := &shop{t: t}
	s.schema, s.dsn = testkit.PostgresSchema(t)
	s.pool = pgtest.Pool(t, s.dsn, pgtest.Param("synchronous_commit", "off"))
	s.Store = pgstore.New(s.pool, pgstore.WithSchema(s.schema), pgstore.WithLogger(s.log.Logger()))
	_, err := s.pool.Exec(t.Context(), pgstore.Schema+pgstore.OutboxSchema+`CREATE TABLE bills (tenant text);
		CREATE TABLE payments (number text UNIQUE, receipt text);
		CREATE TABLE accounts AS SELECT n::text AS id, 1000 AS balance FROM generate_series(0, 9) n`)
	require.NoError(t, err)
	return s
}

func (s *shop) number(query string, args ...any) (n int) {
	require.NoError(s.t, s.pool.QueryRow(s.t.Context(), query, args...).Scan(&n))
	return n
}

func deliver(o Order) *Delivery {
	return &Delivery{Delivery: inboxtest.Delivery{ID: "message of " + o.Number}, Order: o}
}

// consume passes n orders to the Receiver, and returns when it has settled them.
func consume(t *testing.T, r *idem.Receiver[*Delivery], workers, n int, order func(int) Order) {
	require.NoError(t, r.Consume(t.Context(), workers, func(context.Context) (*Delivery, error) {
		if n--; n < 0 {
			return nil, io.EOF
		}
		return deliver(order(n)), nil
	}))
}

func TestCheckoutChargesOnceThoughItsHandlerFails(t *testing.T) {
	s, charges, providerErr := newShop(t), 0, errors.New("the response is lost")
	c := &checkout{pool: s.pool, charge: func(context.Context, string, Order) (string, error) {
		charges++
		return "r1", providerErr
	}}
	callPool := pgtest.Pool(t, s.dsn)
	handle := c.inbox(callPool, pgstore.WithSchema(s.schema))
	order := Order{Number: "1", Cents: 1000}
	require.ErrorIs(t, handle(t.Context(), deliver(order)), providerErr)
	require.ErrorIs(t, handle(t.Context(), deliver(Order{Number: "1", Cents: 2500})), idemstore.ErrMismatch)

	providerErr, charges = nil, 0
	idemtest.TestHandler(t, s.InTx(pgx.TxOptions{}), c.handle, deliver(order), func() int {
		return s.number("SELECT count(*) FROM payments WHERE receipt = 'r1'")
	})
	require.NoError(t, handle(t.Context(), deliver(order)))
	assert.Equal(t, 1, charges)

	lost := idemstore.Claim{ID: idemstore.NewID("charge", "", "2"), Token: idemstore.NewToken()}
	require.NoError(t, s.Complete(t.Context(), lost, nil, time.Hour))
	require.NoError(t, handle(t.Context(), deliver(Order{Number: "2"})), "a charge without its receipt")
	assert.Equal(t, 2, s.number("SELECT count(*) FROM payments"))

	callPool.Close()
	for range 4 { // more than the free retries of a lost connection
		assert.True(t, idem.IsTransient(handle(t.Context(), deliver(Order{Number: "3"}))))
	}
	assert.Equal(t, 1, charges)
}

func TestACallUnderInTxInsideAHandlerIsWarnedOf(t *testing.T) {
	s := newShop(t)
	for warnings, step := range []func(context.Context) (int, error){
		func(ctx context.Context) (n int, err error) {
			err = pgstore.DB(ctx, s.pool).QueryRow(ctx, "SELECT 1").Scan(&n)
			return n, err
		},
		func(context.Context) (int, error) { return 0, nil },
	} {
		handle := idemstore.Inbox(s.InTx(pgx.TxOptions{}), "checkout", func(ctx context.Context, d *Delivery) error {
			_, err := idemstore.Once(ctx, s.InTx(pgx.TxOptions{}), idemstore.Claim{ID: idemstore.NewID(d.ID)}, time.Hour, step)
			return err
		})
		for range 2 {
			require.NoError(t, handle(t.Context(), deliver(Order{Number: testkit.Name()})))
		}
		assert.Len(t, s.log.Lines("ClaimFirst", "recipes_test.go"), warnings)
	}
}

// The tenants share a pool, and their messages have the same ids.
func TestEachTenantGetsItsOwnRowsAndEvents(t *testing.T) {
	shops := []*shop{newShop(t), newShop(t)}
	messages := testkit.ByTier(100, 1000, 1000)
	for round, size := range []int{1, 50} {
		inboxes := map[string]Handler{}
		for _, s := range shops {
			inboxes[s.schema] = tenantInbox(shops[0].pool, s.schema, idem.BatchOptions{Size: size, Concurrency: 2})
		}
		consume(t, &idem.Receiver[*Delivery]{Handle: byTenant(inboxes), MaxAttempts: 1}, 4*size, messages+messages/10, func(n int) Order {
			return Order{Number: fmt.Sprint(size, "/", n%messages/2), Tenant: shops[n%2].schema}
		})
		for _, s := range shops {
			for table, column := range map[string]string{"bills": "tenant", "idem_outbox": "msg_key"} {
				assert.Equal(t, (round+1)*messages/2, s.number("SELECT count(*) FROM "+table), table)
				assert.Zero(t, s.number("SELECT count(*) FROM "+table+" WHERE "+column+" <> $1", s.schema), table)
			}
		}
	}
}

func TestConcurrentDebitsAreAllCounted(t *testing.T) {
	s := newShop(t)
	runner, orders := s.InTx(pgx.TxOptions{}), testkit.ByTier(60, 300, 300)
	handle := func(ctx context.Context, d *Delivery) error { return debit(ctx, contextDB{s.pool}, d.Order) }
	consume(t, &idem.Receiver[*Delivery]{Handle: idemstore.Inbox(runner, "billing", handle), MaxAttempts: 1}, 64, orders, func(n int) Order {
		return Order{Number: fmt.Sprint(n), Account: fmt.Sprint(n / 30), Cents: 1}
	})
	assert.Equal(t, orders, s.number("SELECT sum(1000 - balance) FROM accounts"))

	pool, d := s.pool, deliver(Order{Account: "0", Cents: 5})
	idemtest.TestHandler(t, runner, handle, d, func() (total int) {
		require.NoError(t, pool.QueryRow(t.Context(), "SELECT sum(balance) FROM accounts").Scan(&total))
		return total
	})
}
