package idemnats

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// sent returns the next thing that a client tells the server about a message.
func (q *queue) sent() func() string {
	q.Helper()
	sub, err := q.js.Conn().SubscribeSync("$JS.ACK." + q.name + ".>")
	require.NoError(q, err)
	require.NoError(q, q.js.Conn().Flush())
	return func() string {
		q.Helper()
		msg, err := sub.NextMsg(testkit.Patience)
		require.NoError(q, err)
		return string(msg.Data)
	}
}

func TestAFailedMessageComesAgainAfter30Seconds(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	sent, s := q.sent(), q.source()
	q.publish("a")
	require.NoError(t, q.next(s).Requeue(t.Context(), errHandler))
	require.Equal(t, `-NAK {"delay": 30000000000}`, sent())
}

func TestAMessageIsNotRejectedWithoutWithTerm(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	s := q.source()
	q.publish("a")
	d := q.next(s)
	require.ErrorIs(t, d.Reject(t.Context(), errHandler), errNoDeadLetters)
	require.Equal(t, idem.Unsettled, d.Settled())
	require.NoError(t, d.Ack(t.Context()))
}

// Servers before 2.10.4 ignore a term with a reason, and the message came back forever.
func TestATermHasNoReason(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	sent, s := q.sent(), q.source()
	q.publish("a")
	d := q.next(s)
	require.NoError(t, d.Msg().TermWithReason("a reason"))
	require.Equal(t, "+TERM", sent())
	require.Equal(t, idem.Reject, d.Settled())
	q.settled()
}

// A copy that the handler publishes for later, under the same id, is dropped by the server
// as a duplicate; if the message is acked then, it is lost.
func TestAHandlerPostponesAMessageWithNakWithDelay(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	guard, err := idem.NewGenerational()
	require.NoError(t, err)
	var runs atomic.Int32
	var postponed, again time.Time
	const later = 200 * time.Millisecond
	q.run(&Receiver{Guard: guard, Handle: func(ctx context.Context, d *Delivery) error {
		if runs.Add(1) > 1 {
			again = time.Now()
			return nil
		}
		ack, err := q.js.PublishMsg(ctx, &nats.Msg{Subject: q.name, Header: d.Msg().Headers()})
		assert.NoError(t, err)
		assert.True(t, ack.Duplicate, "the server takes a copy with the same id")
		postponed = time.Now()
		return d.Msg().NakWithDelay(later)
	}})
	q.publish("a")
	q.settled()
	require.Equal(t, int32(2), runs.Load())
	require.GreaterOrEqual(t, again.Sub(postponed), later)
}

func TestTheLastDeliveryIsNotGivenBack(t *testing.T) {
	t.Parallel()
	q := newQueue(t, withMaxDeliver(2))
	s := q.source()
	q.publish("a")
	d := q.next(s)
	require.False(t, d.Last())
	require.NoError(t, d.Requeue(t.Context(), nil))
	d = q.next(s)
	require.True(t, d.Last())
	require.ErrorIs(t, d.Requeue(t.Context(), nil), errLast)
	require.ErrorIs(t, d.Msg().Nak(), errLast)
	require.Equal(t, idem.Unsettled, d.Settled())
	require.NoError(t, d.Ack(t.Context()))
}

func TestTheLastDeliveryRestsForAsLongAsItTakes(t *testing.T) {
	t.Parallel()
	q := newQueue(t, withMaxDeliver(1))
	var runs atomic.Int32
	q.run(&Receiver{
		HoldTimeout: time.Millisecond,
		Backoff:     func(int) time.Duration { return 5 * time.Millisecond },
		Handle: func(context.Context, *Delivery) error {
			if runs.Add(1) < 5 {
				return errHandler
			}
			return nil
		},
	})
	q.publish("a")
	q.settled()
	require.Equal(t, int32(5), runs.Load())
}

func TestIdentity(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	destination := q.name + "/" + consumerName
	identity := func(d *Delivery) idem.Identity {
		id, err := d.Identity()
		require.NoError(t, err)
		return id
	}
	s := q.source()
	q.publish("a")
	require.Equal(t, idem.IDAt("a", destination), identity(q.next(s)))

	q.publish("")
	d := q.next(s)
	first := identity(d)
	require.NoError(t, d.Requeue(t.Context(), nil))
	require.Equal(t, first, identity(q.next(s)), "the same message again")
	q.publish("")
	require.NotEqual(t, first, identity(q.next(s)), "another message")
}

func TestWithID(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	s := q.source(WithID(func(msg jetstream.Msg) string { return "of " + msg.Subject() }))
	q.publish("a")
	id, err := q.next(s).Identity()
	require.NoError(t, err)
	require.Equal(t, "of "+q.name, id.ID)
}

func TestWithIDFrom(t *testing.T) {
	t.Parallel()
	event := func(msgID, contentType, data string) *Delivery {
		msg := &nats.Msg{Header: nats.Header{jetstream.MsgIDHeader: {msgID}, "Content-Type": {contentType}}, Data: []byte(data)}
		return NewDelivery("ORDERS", consumerName, msg, WithIDFrom(idemid.CloudEvents))
	}
	const structured, data = "application/cloudevents+json", `{"specversion": "1.0", "source": "shop", "id": "7"}`
	first, err := event("a", structured, data).Identity()
	require.NoError(t, err)
	second, err := event("b", structured, data).Identity()
	require.NoError(t, err)
	require.Equal(t, first, second)
	plain, err := event("c", "application/json", "{}").Identity()
	require.NoError(t, err)
	require.Equal(t, "c", plain.ID)
	_, err = event("d", structured, data[:30]).Identity()
	require.Error(t, err)
}

func TestRunRefuses(t *testing.T) {
	t.Parallel()
	handle := func(context.Context, *Delivery) error { return nil }
	for name, test := range map[string]struct {
		consumer string
		receiver *Receiver
		config   func(*jetstream.ConsumerConfig)
		want     string
		options  []Option
	}{
		"a consumer that doesn't exist": {
			"shipping", &Receiver{Handle: handle}, withMaxDeliver(-1), `consumer "shipping" of stream "`, nil,
		},
		"a consumer whose acks are for all earlier messages": {
			consumerName, &Receiver{Handle: handle}, func(c *jetstream.ConsumerConfig) { c.AckPolicy = jetstream.AckAllPolicy },
			"its ack policy is AckAll, must be AckExplicit", nil,
		},
		"a limit of attempts without a place for dead letters": {
			consumerName, &Receiver{Handle: handle, MaxAttempts: 5}, withMaxDeliver(-1), "MaxAttempts is 5, but JetStream has no dead letters", nil,
		},
		"no id reader": {
			consumerName, &Receiver{Handle: handle}, withMaxDeliver(-1), "WithIDFrom(nil)", []Option{WithIDFrom(nil)},
		},
		"no id function": {
			consumerName, &Receiver{Handle: handle}, withMaxDeliver(-1), "WithID(nil): the function must not be nil", []Option{WithID(nil)},
		},
	} {
		t.Run(name, func(t *testing.T) {
			q := newQueue(t, test.config)
			err := Run(t.Context(), q.js, q.name, test.consumer, test.receiver, 1, test.options...)
			require.ErrorContains(t, err, test.want)
		})
	}
}
