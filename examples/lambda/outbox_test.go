package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"

	"github.com/aws/aws-lambda-go/events"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib" // for testkit
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemlambda"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
)

type handler = func(context.Context, events.SQSEvent) (events.SQSEventResponse, error)

// withRelay publishes the outbox's events before each invocation returns. The relay needs a Drain.
func withRelay(handle handler, relay *idemoutbox.Relay) handler {
	return func(ctx context.Context, event events.SQSEvent) (events.SQSEventResponse, error) {
		response, err := handle(ctx, event)
		stopped, stop := context.WithCancel(ctx)
		stop() // so Run only drains
		return response, errors.Join(err, relay.Run(stopped))
	}
}

// Three instances share an outbox. Lambda may freeze each as soon as its invocation returns.
func TestAnInvocationLeavesNoEventUnpublished(t *testing.T) {
	schema, dsn := testkit.PostgresSchema(t)
	pool, err := pgxpool.New(t.Context(), dsn)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	store := pgstore.New(pool, pgstore.WithSchema(schema))
	outbox, quiet := store.Outbox("billing"), slog.New(slog.DiscardHandler)
	require.NoError(t, errors.Join(store.Migrate(t.Context()), outbox.Migrate(t.Context())))

	var published testkit.List
	relay := &idemoutbox.Relay{Store: outbox, Drain: testkit.Patience, Logger: quiet}
	relay.Publisher = idemoutbox.PublisherFunc(func(_ context.Context, msgs []idemoutbox.Message) []error {
		for _, m := range msgs {
			published.Add(m.ID)
		}
		return make([]error, len(msgs))
	})
	bill := func(ctx context.Context, d *idemlambda.Delivery) error {
		if d.Msg().MessageId == "declined" {
			return errors.New("declined")
		}
		tx, _ := pgstore.Tx(ctx, pool)
		return outbox.Enqueue(ctx, tx, idemoutbox.Message{ID: d.Msg().MessageId, Topic: "bills"})
	}
	receiver := &idemlambda.Receiver{Handle: idemstore.Inbox(store.InTx(pgx.TxOptions{}), "billing", bill), Logger: quiet}
	invoke := withRelay(idemlambda.SQS(receiver, 1), relay)

	var instances sync.WaitGroup
	for instance := range 3 {
		instances.Go(func() {
			for n := range 6 {
				id, fails := fmt.Sprint(instance, "-", n), n%2 == 1
				event := events.SQSEvent{Records: []events.SQSMessage{{MessageId: id}}}
				if fails {
					event.Records = append(event.Records, events.SQSMessage{MessageId: "declined"})
				}
				_, err := invoke(t.Context(), event)
				assert.Equal(t, fails, err != nil, "the error is %v", err)
				assert.Contains(t, published.Items(), id)
			}
		})
	}
	instances.Wait()
	assert.Len(t, published.Items(), 18)
}
