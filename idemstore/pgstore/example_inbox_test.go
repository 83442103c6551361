package pgstore_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	"github.com/idem-go/idem/idemstore/pgstore"
)

// Delivery stands for that of an adapter, such as idemamqp.Delivery, and Order for its decoded body.
type Delivery struct {
	inboxtest.Delivery
	Order Order
}

type Order struct {
	Number, Tenant, Account string
	Payment                 string // the id of one attempt to pay
	Cents                   int
}

func fingerprint(d *Delivery) idemstore.Fingerprint {
	return idemstore.NewFingerprint(1, []byte(d.Order.Number), []byte(d.Order.Account), fmt.Append(nil, d.Order.Cents))
}

// The bill and the message's claim are in one transaction.
func Example_inbox() {
	ctx := context.Background()
	store := pgstore.New(pool)
	if err := store.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	bill := func(ctx context.Context, d *Delivery) error {
		_, err := pgstore.DB(ctx, pool).Exec(ctx, `INSERT INTO bills (message) VALUES ($1)`, d.ID)
		return err
	}
	receiver := &idem.Receiver[*Delivery]{
		Handle:      idemstore.Inbox(store.InTx(pgx.TxOptions{}), "billing", bill, idemstore.WithInboxFingerprint(fingerprint)),
		MaxAttempts: 10, // about 50 seconds; give the adapter a dead-letter queue
		Timeout:     10 * time.Second,
		Drain:       15 * time.Second,
	}
	_ = receiver // pass it to Run of the adapter, with the option for a dead-letter queue
}

// A loop of your own acks the message if this returns nil.
func Example_do() {
	runner := pgstore.New(pool).InTx(pgx.TxOptions{})
	_ = func(ctx context.Context, d *Delivery) error {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		_, err := idemstore.Do(ctx, runner, "billing", idem.IDAt(d.ID, "orders"), func(ctx context.Context) error {
			_, err := pgstore.DB(ctx, pool).Exec(ctx, `INSERT INTO bills (message) VALUES ($1)`, d.ID)
			return err
		}, idemstore.WithDoFingerprint(fingerprint(d)))
		return err
	}
}
