package pgstore_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/pgstore"
)

// Enqueue works in any transaction. Under InTx, pgstore.Tx returns the one to pass.
func ExampleOutbox_Enqueue() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL")) // with the settings of docs/failover.md
	if err != nil {
		log.Fatal(err)
	}
	outbox := pgstore.NewOutbox(pool, "billing")
	if err := outbox.Migrate(ctx); err != nil {
		log.Fatal(err)
	}

	err = pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		// The row's lock orders this customer's transactions, and so their messages.
		if _, err := tx.Exec(ctx, "UPDATE customers SET due = due + 500 WHERE name = 'c1'"); err != nil {
			return err
		}
		return outbox.Enqueue(ctx, tx, idemoutbox.Message{Topic: "billed", Key: "c1", Body: []byte(`{"cents": 500}`)})
	})
	if err != nil {
		log.Fatal(err)
	}
}

// When their cause is fixed, hand the parked messages back to the relay.
func ExampleOutbox_parked() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL")) // with the settings of docs/failover.md
	if err != nil {
		log.Fatal(err)
	}
	outbox := pgstore.NewOutbox(pool, "billing")

	parked, err := outbox.Parked(ctx, 0, 100) // the next page begins after the last Seq
	if err != nil {
		log.Fatal(err)
	}
	for _, m := range parked {
		fmt.Println(m.Seq, m.ID, m.Topic, m.Key, m.LastError)
		if _, err := outbox.Retry(ctx, m.Seq); err != nil { // or Discard
			log.Fatal(err)
		}
	}
}
