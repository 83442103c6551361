package pgstore_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
)

// This is the code of docs/recipes.md and providers.md, and of Once in docs/inbox.md, which recipes_test.go runs.

type Handler = func(context.Context, *Delivery) error

type Charge struct{ Status, Receipt string } // Status is "paid" or "declined"

type checkout struct {
	pool   *pgxpool.Pool
	calls  *idemstore.ClaimFirst // not InTx, whose claim a failed handler would roll back
	charge func(ctx context.Context, key string, o Order) (Charge, error)
}

func chargeID(o Order) idemstore.ID { return idemstore.NewID("charge", o.Tenant, o.Payment) }

func (c *checkout) handle(ctx context.Context, d *Delivery) error {
	claim := idemstore.Claim{ID: chargeID(d.Order), Fingerprint: fingerprint(d)}
	charge, err := idemstore.Once(ctx, c.calls, claim, 7*24*time.Hour, func(ctx context.Context) (Charge, error) {
		ctx, cancel := context.WithTimeout(ctx, 8*time.Second) // a little less than Receiver.Timeout
		defer cancel()
		return c.charge(ctx, idemstore.IDFrom(ctx), d.Order)
	})
	switch {
	case errors.Is(err, idemstore.ErrUnavailable): // the store is down
		return idem.Transient(err)
	case errors.Is(err, idemstore.ErrNoResult):
		charge.Status = "unknown" // the call was made, but the database has refused its result
	case err != nil:
		return err
	}
	_, err = pgstore.DB(ctx, c.pool).Exec(ctx, `INSERT INTO payments (tenant, id, status, receipt) VALUES ($1, $2, $3, $4)
		ON CONFLICT (tenant, id) DO NOTHING`, d.Order.Tenant, d.Order.Payment, charge.Status, charge.Receipt)
	return err
}

func (c *checkout) inbox(callPool *pgxpool.Pool, opts ...pgstore.Option) Handler {
	c.calls = &idemstore.ClaimFirst{Store: pgstore.New(callPool, opts...), KeepFingerprint: true}
	runner := pgstore.New(c.pool, opts...).InTx(pgx.TxOptions{})
	return idemstore.Inbox(runner, "checkout", c.handle, idemstore.WithInboxFingerprint(fingerprint))
}

var errNotSent = idem.Transient(errors.New("the request wasn't sent"))

func (c *checkout) handleWithoutKeys(ctx context.Context, d *Delivery) error {
	if err := c.handle(ctx, d); !errors.Is(err, errNotSent) {
		return err
	}
	// The provider got no request, so release the call's claim. The retry then calls again.
	ctx = context.WithoutCancel(ctx)
	failed, found, err := c.calls.Store.Lookup(ctx, chargeID(d.Order))
	if found {
		err = c.calls.Store.Release(ctx, failed.Claim) // Forget could remove a later call's claim
	}
	return errors.Join(errNotSent, err)
}

func (c *checkout) inboxWithoutKeys(callPool *pgxpool.Pool, opts ...pgstore.Option) Handler {
	c.calls = &idemstore.ClaimFirst{Store: pgstore.New(callPool, opts...), KeepFingerprint: true, KeepFailed: true}
	runner := pgstore.New(c.pool, opts...).InTx(pgx.TxOptions{})
	return idemstore.Inbox(runner, "checkout", c.handleWithoutKeys, idemstore.WithInboxFingerprint(fingerprint))
}

func payOut(ctx context.Context, pay func(ctx context.Context, key string, cents int) error, amounts []int) error {
	for i, cents := range amounts {
		if err := pay(ctx, fmt.Sprint(idemstore.IDFrom(ctx), "-", i), cents); err != nil {
			return err
		}
	}
	return nil
}

// Event is what a provider sends to a webhook.
type Event struct {
	ID    string
	Cents int
}

func webhook(pool *pgxpool.Pool, runner idemstore.Runner, verify func(*http.Request) (Event, error)) http.HandlerFunc {
	const keep = 30 * 24 * time.Hour // longer than the provider repeats an event
	return func(w http.ResponseWriter, r *http.Request) {
		event, err := verify(r)
		if err != nil || event.ID == "" {
			slog.WarnContext(r.Context(), "webhook refused", "has_id", event.ID != "", "error", err)
			status := http.StatusBadRequest
			if idem.IsTransient(err) { // some senders retry only a 5xx
				status = http.StatusServiceUnavailable
			}
			http.Error(w, "the event can't be verified", status)
			return
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), 10*time.Second) // the sender may hang up sooner
		defer cancel()
		claim := idemstore.Claim{ID: idemstore.NewID("refund-webhook", event.ID)}
		_, err = idemstore.Once(ctx, runner, claim, keep, func(ctx context.Context) (struct{}, error) {
			_, err := pgstore.DB(ctx, pool).Exec(ctx, `INSERT INTO refunds (cents) VALUES ($1)`, event.Cents)
			return struct{}{}, err
		})
		if err != nil {
			slog.WarnContext(ctx, "webhook failed", "event", event.ID, "error", err)
			http.Error(w, "try again", http.StatusServiceUnavailable)
		}
	}
}

func refund(ctx context.Context, pool *pgxpool.Pool, runner idemstore.Runner, customer, requestID string, cents int) (int, error) {
	const keep = 7 * 24 * time.Hour // longer than any caller retries
	claim := idemstore.Claim{ID: idemstore.NewID("refund", customer, requestID), Fingerprint: idemstore.NewFingerprint(1, fmt.Append(nil, cents))}
	return idemstore.Once(ctx, runner, claim, keep, func(ctx context.Context) (number int, err error) {
		err = pgstore.DB(ctx, pool).QueryRow(ctx, `INSERT INTO refunds (cents) VALUES ($1) RETURNING number`, cents).Scan(&number)
		return number, err
	})
}

func tenantInbox(pool *pgxpool.Pool, schema string) Handler {
	store := pgstore.New(pool, pgstore.WithSchema(schema))
	events := store.Outbox("billing").Enqueuer(pool)
	return idemstore.Inbox(store.InTx(pgx.TxOptions{}), "billing", func(ctx context.Context, d *Delivery) error {
		db := pgstore.DB(ctx, pool)
		if _, err := db.Exec(ctx, "SET LOCAL search_path = "+pgx.Identifier{schema}.Sanitize()); err != nil {
			return err
		}
		if err := writeBill(ctx, db, d.Order); err != nil {
			return err
		}
		id := eventID(ctx, d.Order.Tenant+"-billed") // without the tenant, two tenants' events could share an id
		return events.Enqueue(ctx, idemoutbox.Message{ID: id, Topic: "billed", Body: []byte(d.Order.Number)})
	})
}

func writeBill(ctx context.Context, db pgstore.DBTX, o Order) error {
	_, err := db.Exec(ctx, `INSERT INTO bills (tenant) VALUES ($1)`, o.Tenant)
	return err
}

func eventID(ctx context.Context, name string) string {
	if id := idemstore.IDFrom(ctx); id != "" {
		return id + "-" + name
	}
	return "" // as in a batch: Enqueue makes a random id
}

func tenantBatchInbox(pool *pgxpool.Pool, schema string, batches idem.BatchOptions) Handler {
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

func debit(ctx context.Context, tx pgx.Tx, o Order) error {
	var balance int
	if err := tx.QueryRow(ctx, `SELECT balance FROM accounts WHERE id = $1 FOR NO KEY UPDATE`, o.Account).Scan(&balance); err != nil {
		return err
	}
	if balance < o.Cents {
		_, err := tx.Exec(ctx, `INSERT INTO declined (number) VALUES ($1)`, o.Number)
		return err
	}
	_, err := tx.Exec(ctx, `UPDATE accounts SET balance = $2 WHERE id = $1`, o.Account, balance-o.Cents)
	return err
}

func debitHandler(pool *pgxpool.Pool) Handler {
	return func(ctx context.Context, d *Delivery) error {
		return withTx(ctx, pool, func(tx pgx.Tx) error { return debit(ctx, tx, d.Order) })
	}
}

// ContextDB has the interface that sqlc generates.
var _ interface {
	Exec(context.Context, string, ...any) (pgconn.CommandTag, error)
	Query(context.Context, string, ...any) (pgx.Rows, error)
	QueryRow(context.Context, string, ...any) pgx.Row
} = pgstore.ContextDB(nil)
