package idempubsub_test

import (
	"context"
	"time"

	"cloud.google.com/go/pubsub/v2"

	"github.com/idem-go/idem/adapters/idempubsub"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemstore"
)

func consume(ctx context.Context, client *pubsub.Client, inTx idemstore.Runner, bill func(context.Context, *idempubsub.Delivery) error) error {
	receiver := &idempubsub.Receiver{
		Handle:      idemstore.Inbox(inTx, "billing", bill),
		MaxAttempts: 10,
		Timeout:     10 * time.Second,
		Drain:       15 * time.Second,
	}
	return idempubsub.Run(ctx, client, "billing", receiver, 16, // until ctx ends
		idempubsub.WithIDFrom(idemid.Required(idemid.Header("order-id"))),
		idempubsub.WithDeadLetterTopic("billing-dead"))
}
