package idemamqp

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestADeadLetterHasOriginAndErrorAndReachesNoOtherQueue(t *testing.T) {
	t.Parallel()
	q, other := newBareQueue(t), newQueueWith(t, nil)
	b := newBooks(t, reject)
	stop := q.run(b.Receiver, dial, WithDeclare())
	testkit.Eventually(q, "consumer", func() bool { return b.Status().Consuming })
	uri, err := amqp.ParseURI(testkit.RabbitMQ.URL())
	require.NoError(t, err)
	q.send("", q.name, amqp.Publishing{
		MessageId: "a", Body: []byte("body"), ContentType: "text/plain", Expiration: "600000", UserId: uri.Username,
		Headers: amqp.Table{"n": int32(7), "CC": []any{other.name}},
	})
	letter := q.take(q.dead, 1)[0]
	require.NoError(t, stop())
	q.empty()

	assert.Contains(t, letter.Headers, "x-last-death-idem-time")
	delete(letter.Headers, "x-last-death-idem-time")
	delete(letter.Headers, deliveryCountHeader)
	assert.Equal(t, amqp.Table{
		"n": int32(7), "idem-origin": q.name, "idem-error": "attempt 1 failed: the handler failed", "idem-user-id": uri.Username,
	}, letter.Headers)
	assert.Equal(t, []string{"a", "body", "text/plain", ""}, []string{letter.MessageId, string(letter.Body), letter.ContentType, letter.Expiration})
	assert.Equal(t, 1, q.state(other.name).Messages)
}

func TestOnlyTheRejectionIsRepeatedWhileTheDeadLetterQueueIsMissing(t *testing.T) {
	t.Parallel()
	q := newQueue(t, "classic")
	b := newBooks(t, reject)
	stop := q.run(b.Receiver, dial, WithDeadLetterQueue(q.dead))
	testkit.Eventually(q, "consumer", func() bool { return b.Status().Consuming })
	q.remove(q.dead)
	q.publish("a")
	b.log.Await(t, ErrUnroutable.Error())
	assert.False(t, b.hasLogged("restart one replica"), "only WithDeclare declares the queue")
	q.declareWith(q.dead, nil)
	q.holds(q.dead, 1)
	require.NoError(t, stop())
	q.empty()
	assert.Equal(t, 1, b.runsOf("a"))
}

func TestANewReplicaDeclaresADeletedDeadLetterQueueAsTheLogSays(t *testing.T) {
	t.Parallel()
	q, b := newBareQueue(t), newBooks(t, reject)
	q.run(b.Receiver, dial, WithDeclare())
	testkit.Eventually(q, "consumer", func() bool { return b.Status().Consuming })
	q.remove(q.dead)
	q.publish("a")
	b.log.Await(t, "reject failed", "restart one replica")
	q.run(newBooks(t, reject).Receiver, dial, WithDeclare())
	testkit.Eventually(q, "the first replica's rejection", func() bool { return b.result(idem.Rejected) == 1 })
	assert.Equal(t, "a", q.take(q.dead, 1)[0].MessageId)
}

// The queue's dead-letter exchange would drop the message, in spite of reject-publish.
func TestADeadLetterWaitsForRoomInAFullQueue(t *testing.T) {
	t.Parallel()
	q, b := newBareQueue(t), newBooks(t, reject)
	q.declareWith(q.dead, amqp.Table{"x-max-length": 1, "x-overflow": "reject-publish"})
	q.declare("classic")
	q.send("", q.dead, withIDs("old")...)
	q.publish("new")
	q.run(b.Receiver, dial, WithDeadLetterQueue(q.dead), WithBrokerDeadLetters())
	b.log.Await(t, errNacked.Error())
	assert.Equal(t, "new", q.take(q.dead, 2)[1].MessageId)
}

func TestAFailedRejectThroughMsgLosesNothing(t *testing.T) {
	t.Parallel()
	q := newQueue(t, "classic")
	b := newBooks(t, func(d *Delivery, _ int) error {
		_ = d.Msg().Reject(false)
		return nil
	})
	q.run(b.Receiver, dial, WithDeadLetterQueue(q.dead))
	testkit.Eventually(q, "consumer", func() bool { return b.Status().Consuming })
	q.remove(q.dead)
	q.publish("a")
	testkit.Eventually(q, "second run", func() bool { return b.runsOf("a") > 1 })
	q.declareWith(q.dead, nil)
	assert.Equal(t, "rejected by the handler", q.take(q.dead, 1)[0].Headers["idem-error"])
}

// The broker delivers the message again, so it would be in both queues.
func TestALostDeliveryGetsNoDeadLetter(t *testing.T) {
	t.Parallel()
	q := newQueue(t, "classic")
	q.publish("a")
	c := q.consumer(newBooks(t, nil).Receiver, WithDeadLetterQueue(q.dead))
	d, err := c.next(t.Context())
	require.NoError(t, err)
	c.disconnect()
	require.ErrorIs(t, d.Reject(t.Context(), errHandler), amqp.ErrClosed)
	assert.Zero(t, q.state(q.dead).Messages)
}

func (q *queue) redrive(want int) {
	q.Helper()
	q.holds(q.dead, want)
	moved, err := Redrive(q.Context(), dial, q.dead, q.name)
	require.NoError(q, err)
	require.Equal(q, want, moved)
}

func TestAMessageThatFillsItsFrameSurvivesRedrives(t *testing.T) {
	t.Parallel()
	q := newQueue(t, "classic")
	b := newBooks(t, func(*Delivery, int) error {
		return idem.WithOutcome(errors.New(strings.Repeat("long ", 50_000)), idem.Reject)
	})
	msg := amqp.Publishing{MessageId: "a", DeliveryMode: amqp.Persistent, Timestamp: time.Now(), Headers: amqp.Table{
		"filler": "", "all": []any{nil, true, int16(1), int32(1), int64(1), 1.5, amqp.Decimal{}, []byte{1}, amqp.Table{"a": "b"}},
	}}
	filler := strings.Repeat("x", headerRoom(&msg, q.conn.Config.FrameSize))
	msg.Headers["filler"] = filler
	q.send("", q.name, msg)
	q.run(b.Receiver, dial, WithDeadLetterQueue(q.dead))
	for range 3 {
		q.redrive(1)
	}
	assert.Len(t, q.take(q.dead, 1)[0].Headers["filler"], len(filler))
	assert.Equal(t, 4, b.runsOf("a"))
}

func TestRedrivenMessagesRunAgainAsTheyWerePublished(t *testing.T) {
	t.Parallel()
	const messages = 2*redriveBatch + 1
	for name, opts := range map[string][]Option{"dead letters by idem": {WithDeclare()}, "by the broker": nil} {
		t.Run(name, func(t *testing.T) {
			q := newDeclaredQueue(t)
			key := q.name + ".paid"
			require.NoError(t, q.QueueBind(q.name, key, "amq.direct", false, nil))
			b := newBooks(t, func(d *Delivery, run int) error {
				assert.Equal(t, "amq.direct", d.Msg().Exchange)
				assert.Equal(t, key, d.Msg().RoutingKey)
				delete(d.Msg().Headers, deliveryCountHeader)
				assert.Empty(t, d.Msg().Headers)
				if run < 3 {
					return reject(d, run)
				}
				return nil
			})
			q.send("amq.direct", key, withIDs(ids(messages)...)...)
			q.run(b.Receiver, dial, opts...)
			q.redrive(messages) // it ends, though they fail again
			testkit.Eventually(q, "second rejections", func() bool { return b.result(idem.Rejected) == 2*messages })
			q.redrive(messages)
			testkit.Eventually(q, "all handled", b.has(b.handled, messages))
			q.redrive(0)
		})
	}
}

func TestRedriveKeepsWhatTheTargetDoesNotTake(t *testing.T) {
	t.Parallel()
	q := newBareQueue(t)
	q.declareWith(q.dead, amqp.Table{"x-queue-type": "quorum"})
	q.send("", q.dead, withIDs(ids(10)...)...)
	_, err := Redrive(t.Context(), dial, q.dead, q.dead)
	require.ErrorIs(t, err, idem.ErrInvalidOption)
	_, err = Redrive(t.Context(), dial, q.dead, q.name)
	require.ErrorContains(t, err, "NOT_FOUND")

	q.declareWith(q.name, amqp.Table{"x-max-length": 3, "x-overflow": "reject-publish"})
	moved, err := Redrive(t.Context(), dial, q.dead, q.name)
	require.ErrorIs(t, err, errNacked)
	assert.Equal(t, 3, moved)
	q.holds(q.name, 3)
	q.holds(q.dead, 7)
}

// drainWithPoison consumes a backlog in which every 20th message always fails, with the README's
// settings. It checks the counts, and returns the time.
func drainWithPoison(t testing.TB, messages int, backoff func(int) time.Duration) time.Duration {
	q := newDeclaredQueue(t)
	msgs, poison := withIDs(ids(messages)...), messages/20
	for i := range poison {
		msgs[20*i+19].Type = "poison"
	}
	q.send("", q.name, msgs...)
	b := newBooks(t, func(d *Delivery, _ int) error {
		if d.Msg().Type == "poison" {
			return errHandler
		}
		return nil
	})
	b.MaxAttempts, b.Backoff = 5, backoff
	ctx, stop := context.WithTimeout(t.Context(), 2*testkit.Patience)
	defer stop()
	record := b.Observe
	b.Observe = func(ctx context.Context, e idem.Event) {
		record(ctx, e)
		if b.result(idem.Handled)+b.result(idem.Rejected) == messages {
			stop()
		}
	}
	start := time.Now()
	require.NoError(t, Run(ctx, dial, q.name, b.Receiver, 16, WithDeclare()))
	took := time.Since(start)

	require.Len(t, b.handled, messages-poison)
	b.once(t, b.handled)
	require.Equal(t, 4*poison, b.result(idem.Retried))
	q.holds(q.dead, poison)
	q.empty()
	return took
}

func TestPoisonMessagesDoNotStopTheOthers(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	drainWithPoison(t, 5000, nil)
}
