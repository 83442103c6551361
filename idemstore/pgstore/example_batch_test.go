package pgstore_test

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
)

// The bills of up to 100 messages and their claims are in one transaction.
func Example_batchInbox() {
	store := pgstore.New(pool)
	billAll := func(ctx context.Context, batch []*Delivery) error {
		ids := make([]string, len(batch))
		for i, d := range batch {
			ids[i] = d.ID
		}
		_, err := pgstore.DB(ctx, pool).Exec(ctx, `INSERT INTO bills (message) SELECT unnest($1::text[])`, ids)
		return err
	}
	batches := idem.BatchOptions{Size: 100, Concurrency: 4}
	receiver := &idem.Receiver[*Delivery]{
		Handle:      idemstore.BatchInbox(store.InTx(pgx.TxOptions{}), "billing", billAll, batches),
		MaxAttempts: 10, // about 50 seconds; give the adapter a dead-letter queue
		Timeout:     10 * time.Second,
		Drain:       15 * time.Second,
	}
	workers := batches.Size * batches.Concurrency // for the adapter's Run
	_, _ = receiver, workers
}
