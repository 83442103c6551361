package idemwatermill

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"
	amqp091 "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/adapter/deploytest"
	"github.com/idem-go/idem/internal/testkit"
)

type quorumMarshaler struct{ amqp.DefaultMarshaler }

func (m quorumMarshaler) Unmarshal(d amqp091.Delivery) (*message.Message, error) {
	for name, value := range d.Headers {
		d.Headers[name] = fmt.Sprint(value)
	}
	return m.DefaultMarshaler.Unmarshal(d)
}

const deliveryLimit = 20 // the default of RabbitMQ 4

// quorumQueue is a queue that nobody else uses, with a queue for its dead letters.
type quorumQueue struct {
	name, dead string
	config     amqp.Config
	publisher  *amqp.Publisher
	channel    *amqp091.Channel
	deadIDs    []string
}

func newQuorumQueue(t testing.TB) *quorumQueue {
	url, name := testkit.RabbitMQ.URL(), testkit.Name()
	q := &quorumQueue{name: name, dead: name + ".dead", config: amqp.NewDurableQueueConfig(url)}
	q.config.Marshaler, q.config.Publish.ConfirmDelivery = quorumMarshaler{}, true
	q.config.Queue.Arguments = amqp091.Table{
		"x-queue-type": "quorum", "x-delivery-limit": deliveryLimit, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": q.dead,
	}
	var err error
	q.publisher, err = amqp.NewPublisher(q.config, watermill.NopLogger{})
	testkit.RabbitMQ.Require(t, err)
	t.Cleanup(func() { _ = q.publisher.Close() })
	q.channel, err = q.publisher.Connection().Channel()
	require.NoError(t, err)
	for name, args := range map[string]amqp091.Table{q.name: q.config.Queue.Arguments, q.dead: nil} {
		_, err = q.channel.QueueDeclare(name, true, false, false, false, args)
		require.NoError(t, err)
		t.Cleanup(func() {
			_, err := q.channel.QueueDelete(name, false, false, false)
			require.NoError(t, err)
		})
	}
	return q
}

func (q *quorumQueue) publish(t testing.TB, ids ...string) {
	for _, id := range ids {
		require.NoError(t, q.publisher.Publish(q.name, order(id)))
	}
}

func (q *quorumQueue) deadLetters(t testing.TB) []string {
	for {
		msg, ok, err := q.channel.Get(q.dead, true)
		require.NoError(t, err)
		if !ok {
			return q.deadIDs
		}
		q.deadIDs = append(q.deadIDs, string(msg.Body))
	}
}

func TestConsumerOnAQuorumQueue(t *testing.T) {
	t.Parallel()
	idemtest.TestConsumer(t, func(t testing.TB) idemtest.Consumer[*Delivery] {
		q := newQuorumQueue(t)
		guard, err := idem.NewGenerational()
		require.NoError(t, err)
		return idemtest.Consumer[*Delivery]{
			Publish: q.publish,
			Run: func(ctx context.Context, r *Receiver, _ int) error {
				// Watermill's subscriber nacks what is running when it closes, whatever the middleware
				// does. Only a guard that outlives the process skips that redelivery, as the README says.
				r.Guard = guard
				return q.runRouter(ctx, r, nil)
			},
			LimitDeliveries: func(testing.TB) int { return deliveryLimit },
			// No Disconnect: watermill-amqp has a data race when it reconnects. See TestRunReportsTheConnection.
		}
	})
}

func TestPoisonOnAQuorumQueue(t *testing.T) {
	t.Parallel()
	idemtest.TestPoison(t, func(t testing.TB) idemtest.Consumer[*Delivery] {
		if strings.HasSuffix(t.Name(), "its_group") {
			t.Skip("the middleware has no groups")
		}
		q := newQuorumQueue(t)
		poison, err := middleware.PoisonQueue(q.publisher, q.dead)
		require.NoError(t, err)
		return idemtest.Consumer[*Delivery]{
			Publish: q.publish,
			Run: func(ctx context.Context, r *Receiver, _ int) error {
				return q.runRouter(ctx, r, []message.HandlerMiddleware{poison}, WithBrokerDeadLetters())
			},
			DeadLetters:     q.deadLetters,
			LimitDeliveries: func(testing.TB) int { return deliveryLimit },
		}
	})
}

// With watermill-amqp's default prefetch of 1, a busy replica gets no other message.
func TestRollingDeploy(t *testing.T) {
	t.Parallel()
	q := newQuorumQueue(t)
	poison, err := middleware.PoisonQueue(q.publisher, q.dead)
	require.NoError(t, err)
	deploytest.Check(t, deploytest.Queue[*Delivery]{
		Publish: func(id string) { q.publish(t, id) },
		Run: func(ctx context.Context, r *Receiver) error {
			return q.runRouter(ctx, r, []message.HandlerMiddleware{poison})
		},
		Remaining: func() int {
			queue, err := q.channel.QueueDeclarePassive(q.name, true, false, false, false, nil)
			require.NoError(t, err)
			return queue.Messages
		},
	})
}

// runRouter makes the Handle of r the handler of a router.
func (q *quorumQueue) runRouter(ctx context.Context, r *Receiver, outside []message.HandlerMiddleware, opts ...Option) error {
	subscriber, err := amqp.NewSubscriber(q.config, watermill.NopLogger{})
	if err != nil {
		return err
	}
	defer subscriber.Close()
	once, err := NewMiddleware(r.WithHandle(nil), append(opts, WithID(orderID))...)
	if err != nil {
		return err
	}
	router := message.NewDefaultRouter(watermill.NopLogger{})
	router.AddMiddleware(append(outside, once)...)
	router.AddConsumerHandler("billing", q.name, subscriber, func(msg *message.Message) error {
		return r.Handle(msg.Context(), &Delivery{id: idem.ID(orderID(msg))})
	})
	// Not subscriber.IsConnected: it reads a field that watermill-amqp writes without a lock when
	// the router closes the subscriber. These tests never cut the connection.
	return Run(ctx, router, r, nil)
}
