package idempubsub_test

import (
	"context"
	"log"
	"time"

	"cloud.google.com/go/pubsub/v2"

	"github.com/idem-go/idem/adapters/idempubsub"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemstore"
)

// The subscription "billing" and the topic "billing-dead" must exist.
func Example() {
	var (
		client *pubsub.Client   // from pubsub.NewClient
		inTx   idemstore.Runner // from your store's InTx
	)
	bill := func(context.Context, *idempubsub.Delivery) error { return nil } // writes through the transaction
	if err := consume(context.Background(), client, inTx, bill); err != nil {
		log.Print(err)
	}
}

func consume(ctx context.Context, client *pubsub.Client, inTx idemstore.Runner, bill func(context.Context, *idempubsub.Delivery) error) error {
	receiver := &idempubsub.Receiver{
		Handle:      idemstore.Inbox(inTx, "billing", bill),
		MaxAttempts: 10,
		Timeout:     10 * time.Second,
		Drain:       15 * time.Second,
	}
	return idempubsub.Run(ctx, client, "billing", receiver, 16, // until ctx ends
		idempubsub.WithIDFrom(idemid.Required(idemid.Header("event-id"))),
		idempubsub.WithDeadLetterTopic("billing-dead"))
}
