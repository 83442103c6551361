// Package mongodb tests mongostore together with the adapters. This file has the code of its README.
package mongodb

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"golang.org/x/sync/errgroup"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/mongostore"
)

func consume(ctx context.Context, db *mongo.Database, amqpURL, payments, debited string) error {
	store, outbox := mongostore.New(db), mongostore.NewOutbox(db, "billing")
	if err := errors.Join(store.Migrate(ctx), outbox.Migrate(ctx)); err != nil {
		return err
	}
	handle := func(ctx context.Context, d *idemamqp.Delivery) error { // ctx has the transaction
		var p struct {
			Account string
			Cents   int64
		}
		if err := json.Unmarshal(d.Msg().Body, &p); err != nil {
			return idem.WithOutcome(err, idem.Reject)
		}
		debit := bson.M{"$inc": bson.M{"cents": -p.Cents}}
		_, err := db.Collection("accounts").UpdateByID(ctx, p.Account, debit, options.UpdateOne().SetUpsert(true))
		if err != nil {
			return fmt.Errorf("debit %s: %w", p.Account, err) // a conflict uses no attempt
		}
		event := idemoutbox.Message{ID: eventID(ctx, "debited"), Topic: debited, Key: p.Account, Body: d.Msg().Body}
		return outbox.Enqueue(ctx, event)
	}
	receiver := &idemamqp.Receiver{
		Handle:      idemstore.Inbox(store.InTx(), "billing", handle),
		MaxAttempts: 10, // about 50 seconds
		Timeout:     10 * time.Second,
		Drain:       15 * time.Second,
	}
	dial := func() (*amqp.Connection, error) { return amqp.Dial(amqpURL) }
	publisher := idemamqp.NewPublisher(dial, "")
	defer publisher.Close()
	relay := &idemoutbox.Relay{Store: outbox, Publisher: publisher, Drain: 5 * time.Second}

	relayCtx, stopRelay := context.WithCancel(context.WithoutCancel(ctx))
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return relay.Run(relayCtx) })
	group.Go(func() error {
		defer stopRelay() // after the last handler has enqueued
		return idemamqp.Run(ctx, dial, payments, receiver, 16, idemamqp.WithDeclare())
	})
	return group.Wait()
}

// eventID returns an id that stays the same if the message is replayed after a restore, so that
// the next service skips the repeated event. Each event of a message needs its own name.
// If tenants can use the same message ids, put the tenant into the name.
func eventID(ctx context.Context, name string) string {
	if id := idemstore.IDFrom(ctx); id != "" {
		return id + "-" + name
	}
	return "" // as in a batch: Enqueue makes a random id
}

// withTx runs fn in the transaction that ctx has, or else in a new one.
func withTx(ctx context.Context, client *mongo.Client, fn func(context.Context) error) error {
	if session := mongo.SessionFromContext(ctx); session != nil && session.TransactionRunning() {
		return fn(ctx)
	}
	session, err := client.StartSession()
	if err != nil {
		return err
	}
	defer session.EndSession(ctx)
	_, err = session.WithTransaction(ctx, func(ctx context.Context) (any, error) { return nil, fn(ctx) })
	return err
}
