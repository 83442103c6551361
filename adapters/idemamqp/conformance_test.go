package idemamqp

import (
	"context"
	"net"
	"strconv"
	"testing"

	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

func TestConsumer(t *testing.T) {
	t.Parallel()
	idemtest.TestConsumer(t, func(t testing.TB) idemtest.Consumer[*Delivery] {
		q := newQueueWith(t, amqp.Table{"x-queue-type": "quorum"})
		proxy, dial := proxied(t)
		return idemtest.Consumer[*Delivery]{
			Publish: func(_ testing.TB, ids ...string) { q.publish(ids...) },
			Run: func(ctx context.Context, r *Receiver, workers int) error {
				return Run(ctx, dial, q.name, r, workers)
			},
			Remaining: func(testing.TB) int {
				q.abandoned()
				return q.state(q.name).Messages
			},
			LimitDeliveries: func(testing.TB) int { // Run isn't told
				q.remove(q.name)
				q.declareWith(q.name, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 3})
				return 3
			},
			Disconnect: func(testing.TB) func() {
				proxy.Refuse()
				return proxy.Restore
			},
			Misconfigure: func(testing.TB) { q.remove(q.name) },
		}
	})
}

func TestRun(t *testing.T) {
	t.Parallel()
	idemtest.TestRun(t, func(t testing.TB) idemtest.Consumer[*Delivery] {
		q := newQueueWith(t, nil)
		proxy, dial := proxied(t)
		publish := func(_ testing.TB, ids ...string) { q.publish(ids...) }
		return idemtest.Consumer[*Delivery]{
			Publish:        publish,
			PublishInOrder: publish,
			Run:            func(ctx context.Context, r *Receiver, workers int) error { return Run(ctx, dial, q.name, r, workers) },
			Undelivered:    func(testing.TB) int { return q.state(q.name).Messages },
			Disconnect:     func(testing.TB) func() { proxy.Refuse(); return proxy.Restore },
		}
	})
}

func TestPoison(t *testing.T) {
	t.Parallel()
	idemtest.TestPoison(t, func(t testing.TB) idemtest.Consumer[*Delivery] {
		const limit = 6
		q := newBareQueue(t)
		opts := q.declareLimited(limit, false)
		var dead []string
		return idemtest.Consumer[*Delivery]{
			Publish: func(_ testing.TB, ids ...string) { q.publish(ids...) },
			Run: func(ctx context.Context, r *Receiver, workers int) error {
				return Run(ctx, dial, q.name, r, workers, opts...)
			},
			LimitDeliveries: func(testing.TB) int { return limit },
			DeadLetters: func(testing.TB) []string {
				for range q.state(q.dead).Messages {
					dead = append(dead, q.take(q.dead, 1)[0].MessageId)
				}
				return dead
			},
		}
	})
}

func fullQueue() amqp.Table { return amqp.Table{"x-max-length": 0, "x-overflow": "reject-publish"} }

func TestDeadLetters(t *testing.T) {
	t.Parallel()
	idemtest.TestDeadLetters(t, func(t testing.TB) idemtest.DeadLetterSetup[*Delivery] {
		return newQueueWith(t, nil).deadLetterSetup(deadLetterQueueArgs())
	})
}

func TestDeadLettersInADefaultQuorumQueue(t *testing.T) {
	t.Parallel()
	idemtest.TestDeadLetters(t, func(t testing.TB) idemtest.DeadLetterSetup[*Delivery] {
		q := newQueueWith(t, nil)
		if majorVersion(q.conn) < 4 { // such a queue has no delivery limit
			testkit.Long(t)
		}
		setup := q.deadLetterSetup(amqp.Table{"x-queue-type": "quorum"})
		setup.RefusesList, setup.RefusesSelection = true, true
		return setup
	})
}

func TestRedrive(t *testing.T) {
	t.Parallel()
	idemtest.TestRedrive(t, func(t testing.TB) idemtest.DeadLetterSetup[*Delivery] {
		return newQueueWith(t, amqp.Table{"x-queue-type": "quorum"}).deadLetterSetup(deadLetterQueueArgs())
	})
}

func (q *queue) deadLetterSetup(args amqp.Table) idemtest.DeadLetterSetup[*Delivery] {
	q.declareWith(q.dead, args)
	uri, err := amqp.ParseURI(testkit.RabbitMQ.URL())
	require.NoError(q, err)
	return idemtest.DeadLetterSetup[*Delivery]{
		Publish: func(_ testing.TB, body string, headers map[string]string) {
			q.send("", q.name, fromOutbox(idemoutbox.Message{ID: body, Body: []byte(body), Headers: headers}, "").Publishing)
		},
		Run: func(ctx context.Context, r *Receiver, workers int) error {
			return Run(ctx, dial, q.name, r, workers, WithDeadLetterQueue(q.dead))
		},
		Body:  func(d *Delivery) string { return string(d.Msg().Body) },
		Queue: NewDeadLetters(dial, q.dead, q.name),
		Count: func(testing.TB) int { return q.state(q.dead).Messages },
		Fill: func(testing.TB) func() {
			q.remove(q.dead)
			q.declareWith(q.dead, amqp.Table{"x-max-length": 1, "x-overflow": "reject-publish"})
			q.send("", q.dead, withIDs("filler")...)
			return func() { q.take(q.dead, 1) }
		},
		Unwritable: func(t testing.TB) idemdlq.Queue {
			return NewDeadLetters(dial, q.dead, newQueueWith(t, fullQueue()).name)
		},
		Missing: NewDeadLetters(dial, q.dead+".missing", q.name),
		Addr:    net.JoinHostPort(uri.Host, strconv.Itoa(uri.Port)),
		Via: func(_ testing.TB, proxyAddr string) idemdlq.Queue {
			config := amqp.Config{Dial: func(network, _ string) (net.Conn, error) { return net.Dial(network, proxyAddr) }}
			return NewDeadLetters(func() (*amqp.Connection, error) { return amqp.DialConfig(testkit.RabbitMQ.URL(), config) }, q.dead, q.name)
		},
	}
}
