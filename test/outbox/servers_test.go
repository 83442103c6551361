// Package outbox tests whole services with an outbox: the manual's, one that is killed, one that
// feeds Celery, one in the middle of an upgrade, and one whose database fails over.
package outbox

import (
	"context"
	"fmt"
	"testing"

	_ "github.com/jackc/pgx/v5/stdlib" // for testkit
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/internal/testkit"
)

var amqpURL = testkit.RabbitMQ.URL()

func dial() (*amqp.Connection, error) { return amqp.Dial(amqpURL) }

// queue is one of idemamqp.DeclareQueue.
type queue struct {
	t       *testing.T
	name    string
	channel *amqp.Channel

	deliveries <-chan amqp.Delivery // from the first call of receive on
	received   map[string]bool      // by message id
}

func newQueue(t *testing.T) *queue {
	conn, err := dial()
	testkit.RabbitMQ.Require(t, err)
	q := &queue{t: t, name: testkit.Name(), received: map[string]bool{}}
	q.channel, err = conn.Channel()
	require.NoError(t, err)
	require.NoError(t, idemamqp.DeclareQueue(conn, q.name))
	t.Cleanup(func() {
		_, _ = q.channel.QueueDelete(q.name, false, false, false)
		_, _ = q.channel.QueueDelete(q.name+".dead", false, false, false)
		_ = conn.Close()
	})
	return q
}

// send publishes an order of one of five customers.
func (q *queue) send(order int, body string) { q.sendFor(fmt.Sprint(order%5), order, body) }

func (q *queue) sendFor(customer string, order int, body string) {
	msg := amqp.Publishing{MessageId: fmt.Sprint(order), Headers: amqp.Table{"customer": customer}, Body: []byte(body)}
	assert.NoError(q.t, q.channel.Publish("", q.name, false, false, msg))
}

func (q *queue) ready() int       { return q.length(q.name) }
func (q *queue) deadLetters() int { return q.length(q.name + ".dead") }

// receive waits for the next n messages, and returns their bodies. It skips duplicates, which a
// relay may publish whenever it is slow.
func (q *queue) receive(n int) (bodies []string) {
	if q.deliveries == nil {
		var err error
		q.deliveries, err = q.channel.Consume(q.name, "", true, false, false, false, nil)
		require.NoError(q.t, err)
	}
	for len(bodies) < n {
		d := testkit.Receive(q.t, fmt.Sprintf("%d messages, after %q", n, bodies), q.deliveries)
		require.NotEmpty(q.t, d.MessageId, "the channel has closed")
		if !q.received[d.MessageId] {
			q.received[d.MessageId] = true
			bodies = append(bodies, string(d.Body))
		}
	}
	return bodies
}

// takeDeadLetters empties the dead-letter queue, and returns the bodies.
func (q *queue) takeDeadLetters() (bodies []string) {
	for {
		msg, ok, err := q.channel.Get(q.name+".dead", true)
		require.NoError(q.t, err)
		if !ok {
			return bodies
		}
		bodies = append(bodies, string(msg.Body))
	}
}

func (q *queue) length(name string) int {
	state, err := q.channel.QueueDeclarePassive(name, true, false, false, false, nil)
	require.NoError(q.t, err)
	return state.Messages
}

// background calls run, which must last until the test ends.
func background(t *testing.T, run func(context.Context) error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		assert.NoError(t, run(t.Context()))
		assert.Error(t, t.Context().Err(), "it has returned early")
	}()
	t.Cleanup(func() { <-done })
}
