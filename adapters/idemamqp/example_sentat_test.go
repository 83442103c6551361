package idemamqp_test

import (
	"context"
	"time"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemoutbox"
)

func setTimestamp(_ context.Context, _ idemoutbox.Message, out *idemamqp.Publishing) error {
	out.Timestamp = time.Now() // AMQP keeps whole seconds
	return nil
}

// A consumer knows a message's age only if the publisher sets a timestamp.
func ExampleDelivery_SentAt() {
	publisher := idemamqp.NewPublisher(dial, "events").WithHook(setTimestamp)
	defer publisher.Close()
}
