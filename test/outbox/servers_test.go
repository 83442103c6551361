// Package outbox tests whole services with an outbox: the manual's, one in the middle of an
// upgrade, and one whose database fails over.
package outbox

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/internal/servers"
)

var amqpURL = cmp.Or(os.Getenv("IDEM_AMQP_URL"), "amqp://guest:guest@127.0.0.1:5672/")

func dial() (*amqp.Connection, error) { return amqp.Dial(amqpURL) }

func newName() string { return "idem_outbox_" + strings.ToLower(rand.Text()) }

// newDatabase returns the URL of an empty database.
func newDatabase(t *testing.T) string {
	u, err := url.Parse(cmp.Or(os.Getenv("IDEM_POSTGRES_DSN"), "postgres://postgres:postgres@127.0.0.1:5432/test?sslmode=disable"))
	require.NoError(t, err)
	admin, err := pgx.Connect(t.Context(), u.String())
	if err != nil {
		servers.Missing(t, "PostgreSQL", "IDEM_POSTGRES_DSN", u.Host, err)
	}
	name := newName()
	_, err = admin.Exec(t.Context(), "CREATE DATABASE "+name+" TEMPLATE template0")
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := admin.Exec(context.Background(), "DROP DATABASE "+name+" WITH (FORCE)")
		assert.NoError(t, err)
		_ = admin.Close(context.Background())
	})
	u.Path = name
	return u.String()
}

// queue is one of idemamqp.DeclareQueue.
type queue struct {
	t       *testing.T
	name    string
	channel *amqp.Channel
}

func newQueue(t *testing.T) *queue {
	conn, err := dial()
	if err != nil {
		servers.Missing(t, "RabbitMQ", "IDEM_AMQP_URL", amqpURL[strings.LastIndex(amqpURL, "@")+1:], err)
	}
	q := &queue{t: t, name: newName()}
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

// take empties the queue or its dead-letter queue, and returns the bodies.
func (q *queue) take(name string) (bodies []string) {
	for {
		msg, ok, err := q.channel.Get(name, true)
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

func await(t *testing.T, what string, happened func() bool) {
	t.Helper()
	for deadline := time.Now().Add(3 * time.Minute); !happened(); time.Sleep(50 * time.Millisecond) {
		require.True(t, time.Now().Before(deadline) && !t.Failed(), "gave up waiting until %s", what)
	}
}
