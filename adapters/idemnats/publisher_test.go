package idemnats

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/tracingtest"
)

func TestPublisher(t *testing.T) {
	t.Parallel()
	idemtest.TestPublisher(t, func(t *testing.T) idemtest.PublisherSetup { return newClusterQueue(t).publisherSetup() })
}

func (q *queue) publisherSetup() idemtest.PublisherSetup {
	s := q.source()
	proxy, js := q.connectByProxy()
	return idemtest.PublisherSetup{
		Publisher: NewPublisher(js),
		Topic:     q.name,
		Receive: func(ctx context.Context) (idemoutbox.Message, error) {
			d := q.next(s)
			m := idemoutbox.Message{ID: idOf(d), Key: d.Header(idemoutbox.KeyHeader), Body: d.Msg().Data(), Headers: map[string]string{}}
			for name := range d.Msg().Headers() {
				m.Headers[name] = d.Header(name)
			}
			return m, d.Ack(ctx)
		},
		Refused: func(m idemoutbox.Message) idemoutbox.Message {
			m.Body = make([]byte, js.Conn().MaxPayload())
			return m
		},
		Outage: func() func() { proxy.Refuse(); return proxy.Restore },
	}
}

func TestFullDestination(t *testing.T) {
	t.Parallel()
	q := newClusterQueue(t)
	lift := q.limit(q.stream, 10, 2*time.Second)
	q.configure(q.config)
	idemtest.TestFullDestination(t, q.publisherSetup(), lift)
}

// unstoredJS responds as a NATS 2.10 cluster does to the retry of a refused message.
type unstoredJS struct{ jetstream.JetStream }

func (unstoredJS) PublishMsg(context.Context, *nats.Msg, ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	return &jetstream.PubAck{Duplicate: true}, nil
}

func TestSequenceZeroIsNoConfirmation(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	js := unstoredJS{q.js}
	_, option := q.createDeadLetters()
	require.ErrorIs(t, NewPublisher(js).Publish(t.Context(), []idemoutbox.Message{{ID: "a", Topic: q.name}})[0], errNotStored)
	q.publishAll([]string{"a", "b"})
	require.ErrorIs(t, q.next(q.sourceOn(js, option)).Reject(t.Context(), nil), errNotStored)
	require.NoError(t, q.next(q.source(option)).Reject(t.Context(), nil))
	_, err := Redrive(t.Context(), js, q.deadPrefix())
	require.ErrorIs(t, err, errNotStored)
}

func TestPublishHook(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	idemtest.TestPublishHook(t, func(hook func(context.Context, idemoutbox.Message, *nats.Msg) error) idemtest.PublisherSetup {
		setup := q.publisherSetup()
		setup.Publisher = NewPublisher(q.js).WithHook(hook)
		return setup
	}, func(out *nats.Msg, name, value string) { out.Header.Set(name, value) })
}

func TestOneIDOnTwoSubjectsIsWarnedOf(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	q.updateStream(q.stream, func(c *jetstream.StreamConfig) { c.Subjects = []string{q.name + ".*"} })
	var logs testkit.Log
	p := NewPublisher(q.js).WithLogger(logs.Logger())
	for _, event := range []string{".paid", ".shipped"} {
		require.Empty(t, logs.Lines())
		require.NoError(t, p.Publish(t.Context(), []idemoutbox.Message{{ID: "a", Topic: q.name + event}})[0])
	}
	require.Len(t, logs.Lines("WARN", "id=a", ".shipped"), 1)
}

func TestOnlyAFaultOfTheMessageIsPermanent(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	q.updateStream(q.stream, func(c *jetstream.StreamConfig) { c.MaxMsgSize, c.MaxMsgs, c.Discard = 200, 1, jetstream.DiscardNew })
	q.publish("fills the stream")
	for name, test := range map[string]struct {
		msg       idemoutbox.Message
		permanent bool
	}{
		"a full stream":             {idemoutbox.Message{ID: "a", Topic: q.name}, false},
		"no stream":                 {idemoutbox.Message{ID: "b", Topic: q.name + ".none"}, false},
		"too large for the stream":  {idemoutbox.Message{ID: "c", Topic: q.name, Body: make([]byte, 200)}, true},
		"a wildcard":                {idemoutbox.Message{ID: "d", Topic: q.name + ".*"}, true},
		"an id that NATS would cut": {idemoutbox.Message{ID: "e ", Topic: q.name}, true},
		"a line break in a header":  {idemoutbox.Message{ID: "f", Topic: q.name, Headers: map[string]string{"a": "b\nc"}}, true},
		"a colon in a header name":  {idemoutbox.Message{ID: "g", Topic: q.name, Headers: map[string]string{"a:b": "c"}}, true},
	} {
		err := NewPublisher(q.js).Publish(t.Context(), []idemoutbox.Message{test.msg})[0]
		require.Error(t, err, name)
		require.Equal(t, test.permanent, idemoutbox.IsPermanent(err), "%s: %v", name, err)
	}
}

func TestBaggageAboveTheHeaderLimitIsDropped(t *testing.T) {
	t.Parallel()
	tracingtest.Check(t, newClusterQueue(t).publisherSetup(), nil, 70_000, "baggage")
}
