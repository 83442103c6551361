package idemnats

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

var errHandler = errors.New("the handler failed")

// TestMain runs more tests at once than there are processors, since they wait for the server's timers.
func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", "16"); err != nil {
		panic(err)
	}
	m.Run()
}

func succeed(context.Context, *Delivery) error { return nil }

func connect(t testing.TB, opts ...nats.Option) jetstream.JetStream {
	t.Helper()
	return connectTo(t, testkit.NATS.URL(), opts...)
}

// connectByProxy returns a connection that comes back as soon as the proxy allows.
func (q *queue) connectByProxy() (*testproxy.Proxy, jetstream.JetStream) {
	q.Helper()
	proxy, url := testproxy.ForURL(q, q.url())
	return proxy, connectTo(q, url, nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond))
}

func connectTo(t testing.TB, url string, opts ...nats.Option) jetstream.JetStream {
	t.Helper()
	conn, err := nats.Connect(url, append(opts, nats.Timeout(testkit.Patience))...)
	testkit.NATS.Require(t, err)
	t.Cleanup(conn.Close)
	js, err := jetstream.New(conn, jetstream.WithDefaultTimeout(testkit.Patience))
	require.NoError(t, err)
	return js
}

// queue is a stream that nobody else uses, with one consumer, seen from a connection of
// its own.
type queue struct {
	testing.TB
	js     jetstream.JetStream
	stream jetstream.Stream
	name   string // of the stream and of its subject
	config jetstream.ConsumerConfig
}

const consumerName = "billing"

func newQueue(t testing.TB, change ...func(*jetstream.ConsumerConfig)) *queue {
	t.Helper()
	return newQueueOn(t, connect(t), testkit.Name(), change...)
}

func newQueueOn(t testing.TB, js jetstream.JetStream, name string, change ...func(*jetstream.ConsumerConfig)) *queue {
	t.Helper()
	q := &queue{TB: t, js: js, name: name}
	var err error
	q.stream, err = q.js.CreateStream(t.Context(), jetstream.StreamConfig{
		Name: q.name, Subjects: []string{q.name}, Storage: jetstream.MemoryStorage,
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = q.js.DeleteStream(context.Background(), q.name) })
	q.awaitStream(q.name)
	q.config = jetstream.ConsumerConfig{Durable: consumerName, AckPolicy: jetstream.AckExplicitPolicy}
	for _, c := range change {
		c(&q.config)
	}
	q.configure(q.config)
	return q
}

func (q *queue) url() string { return q.js.Conn().ConnectedUrl() }

// withTimeout returns a client on the same connection, for a test that waits for a request to time out.
func withTimeout(t testing.TB, js jetstream.JetStream, timeout time.Duration) jetstream.JetStream {
	js, err := jetstream.New(js.Conn(), jetstream.WithDefaultTimeout(timeout))
	require.NoError(t, err)
	return js
}

func withAckWait(d time.Duration) func(*jetstream.ConsumerConfig) {
	return func(c *jetstream.ConsumerConfig) { c.AckWait = d }
}

func withMaxDeliver(n int) func(*jetstream.ConsumerConfig) {
	return func(c *jetstream.ConsumerConfig) { c.MaxDeliver = n }
}

func (q *queue) configure(config jetstream.ConsumerConfig) {
	q.Helper()
	_, err := q.stream.CreateOrUpdateConsumer(q.Context(), config)
	require.NoError(q, err)
	q.awaitConsumer(cmp.Or(config.Durable, config.Name))
}

// publish sends a message; an empty id is none.
func (q *queue) publish(id string) {
	q.Helper()
	msg := &nats.Msg{Subject: q.name, Header: nats.Header{}}
	if id != "" {
		msg.Header.Set(jetstream.MsgIDHeader, id)
	}
	ack, err := q.js.PublishMsg(q.Context(), msg)
	require.NoError(q, err)
	require.False(q, ack.Duplicate, "the server has dropped the message as a duplicate")
}

func (q *queue) publishAll(ids []string) {
	q.Helper()
	for _, id := range ids {
		q.publish(id)
	}
}

func (q *queue) publishMsg(header nats.Header, data []byte) {
	q.Helper()
	_, err := q.js.PublishMsg(q.Context(), &nats.Msg{Subject: q.name, Header: header, Data: data})
	require.NoError(q, err)
}

// source is what Run makes, on a connection of its own.
func (q *queue) source(opts ...Option) *source {
	q.Helper()
	return q.sourceOn(connectTo(q, q.url()), opts...)
}

func (q *queue) sourceOn(js jetstream.JetStream, opts ...Option) *source {
	q.Helper()
	s := newSource(q.name, consumerName, opts)
	require.NoError(q, s.open(q.Context(), js, new(Receiver).NewLink(s.name)))
	return s
}

func (q *queue) next(s *source) *Delivery {
	q.Helper()
	ctx, cancel := context.WithTimeout(q.Context(), testkit.Patience)
	defer cancel()
	d, err := s.next(ctx)
	require.NoError(q, err)
	return d
}

// run runs r until the test ends, or until stop, which returns what Run returns.
func (q *queue) run(r *Receiver, opts ...Option) (stop func() error) {
	q.Helper()
	return q.runOn(connectTo(q, q.url()), r, 4, opts...)
}

func (q *queue) runOn(js jetstream.JetStream, r *Receiver, workers int, opts ...Option) (stop func() error) {
	return testkit.Start(q, func(ctx context.Context) error { return Run(ctx, js, q.name, consumerName, r, workers, opts...) })
}

func (q *queue) info() *jetstream.ConsumerInfo {
	q.Helper()
	c, err := q.stream.Consumer(context.Background(), consumerName)
	require.NoError(q, err)
	return c.CachedInfo()
}

// settled waits until the consumer has nothing left.
func (q *queue) settled() {
	q.Helper()
	stream, err := q.stream.Info(q.Context()) // the consumer learns of a new message a moment later
	require.NoError(q, err)
	testkit.Eventually(q, "the consumer has nothing left", func() bool {
		info := q.info()
		return info.Delivered.Stream >= stream.State.LastSeq && info.NumPending == 0 && info.NumAckPending == 0
	})
}
