package idemamqp

import (
	"context"
	"testing"

	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/adapter/quarantinetest"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
)

func TestQuarantine(t *testing.T) {
	t.Parallel()
	q := newBareQueue(t)
	q.declareWith(q.name, amqp.Table{"x-queue-type": "quorum"})
	q.declareWith(q.dead, deadLetterQueueArgs())
	quarantinetest.Run(t, idemtest.DeadLetterSetup[*Delivery]{
		Publish: func(_ testing.TB, id string, _ map[string]string) {
			q.send("", q.name, amqp.Publishing{MessageId: id, Body: []byte(id)})
		},
		Run: func(ctx context.Context, r *Receiver, workers int) error {
			return Run(ctx, dial, q.name, r, workers, WithDeadLetterQueue(q.dead))
		},
		Body:  func(d *Delivery) string { return d.Msg().MessageId },
		Queue: NewDeadLetters(dial, q.dead, q.name),
		Count: func(testing.TB) int { return q.state(q.dead).Messages },
	})
}

func TestDeliveryCount(t *testing.T) {
	headers := amqp.Table{deliveryCountHeader: int64(9)}
	assert.Equal(t, 10, NewDelivery("orders", amqp.Delivery{Redelivered: true, Headers: headers}).DeliveryCount())
	assert.Equal(t, 1, NewDelivery("orders", amqp.Delivery{Headers: headers}).DeliveryCount())
}
