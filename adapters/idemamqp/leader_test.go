package idemamqp

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem/internal/testkit"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

func TestAQueueWithoutALeaderShowsInTheStatus(t *testing.T) {
	t.Parallel()
	q, b := newQueueWith(t, amqp.Table{"x-queue-type": "quorum"}), newBooks(t, succeed)
	q.publish("a")
	c := q.consumer(b.Receiver)
	_, err := c.next(t.Context())
	require.NoError(t, err)
	var elected atomic.Bool
	go c.session.watchLeader(10*time.Millisecond, func(conn *amqp.Connection, name string) (amqp.Queue, error) {
		if !elected.Load() {
			return amqp.Queue{Name: name}, nil // the response of the last node of three
		}
		return inspectQueue(conn, name)
	})
	testkit.Eventually(q, "reported", func() bool { return !b.Status().Consuming && b.hasLogged("no leader") })
	elected.Store(true)
	testkit.Eventually(q, "consuming", func() bool { return b.Status().Consuming })
}
