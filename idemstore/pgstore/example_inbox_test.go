package pgstore_test

import (
	"context"
	"log"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	"github.com/idem-go/idem/idemstore/pgstore"
)

// Delivery stands for that of an adapter, such as idemamqp.Delivery.
type Delivery = inboxtest.Delivery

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
		Handle:      idemstore.Inbox(store.InTx(pgx.TxOptions{}), "billing", bill),
		MaxAttempts: 5, // give the adapter a dead-letter queue
		Timeout:     10 * time.Second,
		Drain:       15 * time.Second,
	}
	_ = receiver // pass it to Run of the adapter, with the option for a dead-letter queue
}
