package pgstore_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
)

// This is the code of docs/recipes.md, which recipes_test.go runs.

type Handler = func(context.Context, *Delivery) error

type checkout struct {
	pool   *pgxpool.Pool
	calls  *idemstore.ClaimFirst // not InTx, whose claim a failed handler would roll back
	charge func(ctx context.Context, key string, o Order) (receipt string, err error)
}

func (c *checkout) handle(ctx context.Context, d *Delivery) error {
	claim := idemstore.Claim{ID: idemstore.NewID("charge", d.Order.Tenant, d.Order.Number), Fingerprint: fingerprint(d)}
	receipt, err := idemstore.Once(ctx, c.calls, claim, 7*24*time.Hour, func(ctx context.Context) (string, error) {
		return c.charge(ctx, idemstore.IDFrom(ctx), d.Order)
	})
	switch {
	case errors.Is(err, idemstore.ErrUnavailable):
		return idem.Transient(err)
	case errors.Is(err, idemstore.ErrNoResult): // it is charged, but a long outage has lost the receipt
	case err != nil:
		return err
	}
	_, err = pgstore.DB(ctx, c.pool).Exec(ctx,
		`INSERT INTO payments (number, receipt) VALUES ($1, $2) ON CONFLICT (number) DO NOTHING`, d.Order.Number, receipt)
	return err
}

func (c *checkout) inbox(callPool *pgxpool.Pool, opts ...pgstore.Option) Handler {
	c.calls = &idemstore.ClaimFirst{Store: pgstore.New(callPool, opts...), KeepFingerprint: true}
	runner := pgstore.New(c.pool, opts...).InTx(pgx.TxOptions{})
	return idemstore.Inbox(runner, "checkout", c.handle, idemstore.WithInboxFingerprint(fingerprint))
}

func tenantInbox(pool *pgxpool.Pool, schema string, batches idem.BatchOptions) Handler {
	store := pgstore.New(pool, pgstore.WithSchema(schema))
	events := store.Outbox("billing").Enqueuer(pool)
	return idemstore.BatchInbox(store.InTx(pgx.TxOptions{}), "billing", func(ctx context.Context, batch []*Delivery) error {
		db := pgstore.DB(ctx, pool)
		if _, err := db.Exec(ctx, "SET LOCAL search_path = "+pgx.Identifier{schema}.Sanitize()); err != nil {
			return err
		}
		return billAll(ctx, db, events, batch)
	}, batches)
}

func byTenant(inboxes map[string]Handler) Handler {
	return func(ctx context.Context, d *Delivery) error {
		inbox, ok := inboxes[d.Order.Tenant]
		if !ok {
			return fmt.Errorf("the tenant %q is unknown", d.Order.Tenant)
		}
		return inbox(ctx, d)
	}
}

func billAll(ctx context.Context, db pgstore.DBTX, events idemoutbox.Enqueuer, batch []*Delivery) error {
	tenants, billed := make([]string, len(batch)), make([]idemoutbox.Message, len(batch))
	for i, d := range batch {
		tenants[i], billed[i] = d.Order.Tenant, idemoutbox.Message{Topic: "billed", Key: d.Order.Tenant}
	}
	if _, err := db.Exec(ctx, `INSERT INTO bills (tenant) SELECT unnest($1::text[])`, tenants); err != nil {
		return err
	}
	return events.Enqueue(ctx, billed...)
}

func debit(ctx context.Context, db DBTX, o Order) error {
	var balance int
	if err := db.QueryRow(ctx, `SELECT balance FROM accounts WHERE id = $1 FOR UPDATE`, o.Account).Scan(&balance); err != nil {
		return err
	}
	if balance < o.Cents {
		return idem.WithOutcome(errors.New("the balance is too low"), idem.Reject)
	}
	_, err := db.Exec(ctx, `UPDATE accounts SET balance = $2 WHERE id = $1`, o.Account, balance-o.Cents)
	return err
}

// DBTX is as sqlc generates it.
type DBTX interface {
	Exec(context.Context, string, ...any) (pgconn.CommandTag, error)
	Query(context.Context, string, ...any) (pgx.Rows, error)
	QueryRow(context.Context, string, ...any) pgx.Row
}

type contextDB struct{ pool *pgxpool.Pool }

func (c contextDB) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	return pgstore.DB(ctx, c.pool).Exec(ctx, sql, args...)
}

func (c contextDB) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	return pgstore.DB(ctx, c.pool).Query(ctx, sql, args...)
}

func (c contextDB) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	return pgstore.DB(ctx, c.pool).QueryRow(ctx, sql, args...)
}
