package ownloop

import (
	"context"
	"errors"
	"strconv"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
)

const (
	workers      = 8
	defaultLimit = 20 // of a quorum queue's redeliveries on RabbitMQ 4
)

var errOutage = errors.New("the provider is down")

// queue is a quorum queue with a delivery limit. It has a dead-letter queue only so that a test can
// count the messages that RabbitMQ would otherwise delete.
type queue struct {
	*testing.T
	admin      *amqp.Channel
	name, dead string
	ids        []string // as published
	handled    testkit.List
}

// newQueue returns a queue with n messages. The body of each is its id.
func newQueue(t *testing.T, limit, n int) *queue {
	q := &queue{T: t, name: testkit.Name(), dead: testkit.Name()}
	_, q.admin = q.connect()
	for name, args := range map[string]amqp.Table{
		q.name: {"x-queue-type": "quorum", "x-delivery-limit": limit, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": q.dead},
		q.dead: nil,
	} {
		_, err := q.admin.QueueDeclare(name, true, false, false, false, args)
		require.NoError(t, err)
		t.Cleanup(func() { _, _ = q.admin.QueueDelete(name, false, false, false) })
	}
	for i := range n {
		id := q.name + "-" + strconv.Itoa(i)
		q.ids = append(q.ids, id)
		require.NoError(t, q.admin.Publish("", q.name, false, false, amqp.Publishing{MessageId: id, Body: []byte(id)}))
	}
	return q
}

func (q *queue) connect() (*amqp.Connection, *amqp.Channel) {
	conn, err := amqp.Dial(testkit.RabbitMQ.URL())
	testkit.RabbitMQ.Require(q, err)
	q.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(q, err)
	return conn, ch
}

// loop is deliver or deliverWithBackoff.
type loop func(ctx context.Context, guard idem.IdempotencyGuard, id string, handle func() error) idem.Outcome

// consume starts a consumer that tells the broker each outcome of the loop at once.
func (q *queue) consume(loop loop, guard idem.IdempotencyGuard, notify func(context.Context, []byte) error) *amqp.Connection {
	conn, ch := q.connect()
	require.NoError(q, ch.Qos(workers, 0, false))
	deliveries, err := ch.Consume(q.name, "", false, false, false, false, nil)
	require.NoError(q, err)
	ctx := q.Context()
	for range workers {
		go func() {
			for d := range deliveries { // an ack or nack fails only after the test has closed the connection
				if loop(ctx, guard, d.MessageId, func() error { return notify(ctx, d.Body) }) == idem.Ack {
					_ = d.Ack(false)
				} else {
					_ = d.Nack(false, true)
				}
			}
		}()
	}
	return conn
}

// startOrderConsumer returns a channel that gets the result of consume.
func (q *queue) startOrderConsumer(ctx context.Context, ch *amqp.Channel, notify func(context.Context, []byte) error) <-chan error {
	c := &orderConsumer{guard: newGuard(q), notify: notify}
	stopped := make(chan error, 1)
	go func() { stopped <- c.consume(ctx, ch, q.name) }()
	return stopped
}

func (q *queue) succeed(_ context.Context, order []byte) error {
	q.handled.Add(string(order))
	return nil
}

func (q *queue) deadLetters() int {
	state, err := q.admin.QueueDeclarePassive(q.dead, true, false, false, false, nil)
	require.NoError(q, err)
	return state.Messages
}

func (q *queue) requireEachHandledOnce() {
	q.Helper()
	testkit.Eventually(q, "an end of each message", func() bool { return len(q.handled.Items())+q.deadLetters() >= len(q.ids) })
	require.Zero(q, q.deadLetters(), "lost messages, of %d", len(q.ids))
	require.ElementsMatch(q, q.ids, q.handled.Items())
}

func newGuard(t testing.TB) idem.IdempotencyGuard {
	guard, err := idem.NewGenerational()
	require.NoError(t, err)
	return guard
}
