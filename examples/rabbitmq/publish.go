package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemoutbox"
)

// publish sends each order twice, as a shop does whose connection is lost before RabbitMQ confirms.
// It fails if no consumer has bound its queue to the topic yet.
func publish(ctx context.Context, topic string, orders int) error {
	var msgs []idemoutbox.Message
	for n := range 2 * orders {
		order := fmt.Sprintf("order-%d", n/2)
		msgs = append(msgs, idemoutbox.Message{ID: order + "-paid", Topic: topic, Body: []byte(order)})
	}
	publisher := idemamqp.NewPublisher(dial, exchange)
	defer publisher.Close()
	return errors.Join(publisher.Publish(ctx, msgs)...)
}
