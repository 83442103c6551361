package main

import (
	"context"
	"time"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	amqp "github.com/rabbitmq/amqp091-go"
)

// consumeAsInREADME is what README.md prints. Its test is in readme_test.go.
func consumeAsInREADME(ctx context.Context, pool *pgxpool.Pool, queue string, debit func(context.Context, pgstore.DBTX, []byte) error) error {
	store := pgstore.New(pool)
	if err := store.Migrate(ctx); err != nil {
		return err
	}
	handle := func(ctx context.Context, d *idemamqp.Delivery) error {
		return debit(ctx, pgstore.DB(ctx, pool), d.Msg().Body) // DB is the transaction
	}
	receiver := &idemamqp.Receiver{
		Handle: idemstore.Inbox(store.InTx(pgx.TxOptions{}), "billing", handle,
			idemstore.WithInboxFingerprint(accountAndAmount)), // rejects a reused id
		MaxAttempts: 10, // then the message goes to the dead-letter queue
		Timeout:     10 * time.Second,
		Drain:       15 * time.Second,
	}
	dial := func() (*amqp.Connection, error) { return amqp.Dial(amqpURL) }
	return idemamqp.Run(ctx, dial, queue, receiver, 16, idemamqp.WithDeclare()) // until ctx ends
}

// accountAndAmount takes the whole body, since an order here has no other fields.
func accountAndAmount(d *idemamqp.Delivery) idemstore.Fingerprint {
	return idemstore.NewFingerprint(1, d.Msg().Body)
}
