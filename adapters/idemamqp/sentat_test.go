package idemamqp

import (
	"context"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// observeSentAt consumes the queue, and returns a function that waits for the next event's SentAt.
func (q *queue) observeSentAt() (next func() time.Time) {
	times := make(chan time.Time, 1)
	q.run(&Receiver{
		Handle:  func(context.Context, *Delivery) error { return nil },
		Observe: func(_ context.Context, e idem.Event) { times <- e.SentAt },
	}, dial)
	return func() time.Time { return testkit.Receive(q, "an event", times) }
}

func TestSentAtIsTheTimestampOfAMessageThatWasNotDelayed(t *testing.T) {
	q := newWaitQueue(t, "classic", time.Millisecond)
	next, sent := q.observeSentAt(), time.Unix(1700000000, 0)

	q.send("", q.name, amqp.Publishing{Timestamp: sent})
	require.Equal(t, sent, next())
	q.send("", q.name, amqp.Publishing{Timestamp: time.Unix(sent.UnixMilli(), 0)})
	require.Equal(t, sent, next(), "in milliseconds")
	for _, number := range []int64{sent.UnixMicro(), sent.UnixNano()} {
		q.send("", q.name, amqp.Publishing{Timestamp: time.Unix(number, 0)})
		require.Zero(t, next(), "in a smaller unit")
	}
	q.send("", q.name, amqp.Publishing{})
	require.Zero(t, next(), "without a timestamp")
	q.send("", q.dead, amqp.Publishing{Timestamp: sent})
	require.Zero(t, next(), "after a retry queue")
	q.send("", q.name, amqp.Publishing{Timestamp: sent, Headers: amqp.Table{"x-delay": -5000}})
	require.Zero(t, next(), "with the header of a delayed exchange")
}

// CheckTimestampHook checks that a Publisher sets a timestamp with this hook, and none without it.
func CheckTimestampHook(t *testing.T, hook func(context.Context, idemoutbox.Message, *Publishing) error) {
	q := newQueue(t, "classic")
	next := q.observeSentAt()
	sentBy := func(p *Publisher) time.Time {
		defer p.Close()
		require.NoError(t, p.Publish(t.Context(), []idemoutbox.Message{{ID: "a", Topic: q.name}})[0])
		return next()
	}
	require.Zero(t, sentBy(NewPublisher(dial, "")))
	before := time.Now().Truncate(time.Second)
	require.WithinRange(t, sentBy(NewPublisher(dial, "").WithHook(hook)), before, time.Now())
}
