package idemnats

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	// shortWait is an AckWait that a test can wait for. Its extensions are on time even if the machine stalls.
	shortWait = 5 * time.Second
	// pastShortWait is longer than shortWait with one extension.
	pastShortWait = 3 * shortWait / 2
)

func TestRunOutlastsAckWait(t *testing.T) {
	t.Parallel()
	sameID := WithID(func(jetstream.Msg) string { return "a" })
	for name, test := range map[string]struct {
		opts       []Option
		publish    []string
		handle     func(run int32) error
		runs       int32
		deliveries uint64
	}{
		"a message whose handler is slow isn't delivered again": {
			publish: []string{"a"}, runs: 1, deliveries: 1,
			handle: func(int32) error { <-time.After(pastShortWait); return nil },
		},
		"a message that rests after a failure isn't delivered again": {
			publish: []string{"a"}, runs: 2, deliveries: 1,
			handle: func(run int32) error { return map[int32]error{1: errHandler}[run] },
		},
		"a held copy isn't delivered again": {
			opts: []Option{sameID}, publish: []string{"a", "copy"}, runs: 1, deliveries: 2,
			handle: func(int32) error { <-time.After(pastShortWait); return nil },
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			q := newQueue(t, withAckWait(shortWait))
			guard, err := idem.NewGenerational()
			require.NoError(t, err)
			var runs atomic.Int32
			q.run(&Receiver{
				Guard:   guard,
				Handle:  func(context.Context, *Delivery) error { return test.handle(runs.Add(1)) },
				Backoff: func(int) time.Duration { return pastShortWait },
			}, test.opts...)
			for _, id := range test.publish {
				q.publish(id)
			}
			q.settled()
			assert.Equal(t, test.runs, runs.Load(), "runs")
			assert.Equal(t, test.deliveries, q.info().Delivered.Consumer, "deliveries")
		})
	}
}

func TestRunFetchesNoMoreThanItsWorkersCanHandle(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	running, finish := make(chan struct{}, 100), make(chan struct{})
	q.publish("1")
	q.publish("2")
	q.publish("3")
	q.run(&Receiver{Handle: func(context.Context, *Delivery) error {
		running <- struct{}{}
		<-finish
		return nil
	}})
	for range 3 {
		<-running
	}
	<-time.After(fetchTime) // the first fetch, for 4 messages, is over
	for _, id := range []string{"4", "5", "6", "7"} {
		q.publish(id)
	}
	<-running
	require.Equal(t, 4, q.info().NumAckPending, "one for each of 4 workers")
	close(finish)
	q.settled()
}

// The message doesn't have to wait for AckWait, which is 30 seconds.
func TestRunGivesBackWhatRests(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	failed, handled := make(chan struct{}, 1), make(chan struct{})
	stop := q.run(&Receiver{
		Handle:  func(context.Context, *Delivery) error { failed <- struct{}{}; return errHandler },
		Backoff: func(int) time.Duration { return time.Hour },
	})
	q.publish("a")
	<-failed
	require.NoError(t, stop())
	q.run(&Receiver{Handle: func(context.Context, *Delivery) error { close(handled); return nil }})
	select {
	case <-handled:
	case <-time.After(patience / 2):
		t.Fatal("the message didn't come again")
	}
}

// What comes to a fetch when Run is about to end doesn't have to wait for AckWait either.
func TestRunGivesBackWhatItHasFetched(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	s := q.source()
	<-s.idle
	go s.fetch(s.request(idem.Capacity{Workers: 4, Unsettled: 4}))
	q.publish("a")
	require.NoError(t, s.requeueFetched())
	ctx, cancel := context.WithTimeout(t.Context(), patience/2)
	defer cancel()
	d, err := s.next(ctx)
	require.NoError(t, err)
	require.NoError(t, d.Ack(t.Context()))
}

func TestRunEndsWhenItCannotGoOn(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		breaks func(q *queue, js jetstream.JetStream) error
		want   error
	}{
		"the consumer is deleted": {func(q *queue, _ jetstream.JetStream) error {
			return q.js.DeleteConsumer(q.Context(), q.name, consumerName)
		}, jetstream.ErrConsumerNotFound},
		"the stream is deleted": {func(q *queue, _ jetstream.JetStream) error {
			return q.js.DeleteStream(q.Context(), q.name)
		}, jetstream.ErrStreamNotFound},
		"the connection is closed": {func(_ *queue, js jetstream.JetStream) error {
			js.Conn().Close()
			return nil
		}, nats.ErrConnectionClosed},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			q, js, result := newQueue(t), connect(t), make(chan error)
			r := &Receiver{Handle: func(context.Context, *Delivery) error { return nil }}
			go func() { result <- Run(context.Background(), js, q.name, consumerName, r, 4) }()
			q.publish("a")
			q.settled()
			require.NoError(t, test.breaks(q, js))
			require.ErrorIs(t, <-result, test.want)
		})
	}
}

// link is the way to the server, which can be cut.
type link struct{ down atomic.Bool }

func (l *link) Dial(network, address string) (net.Conn, error) {
	if l.down.Load() {
		return nil, errors.New("the test has cut the connection")
	}
	return net.Dial(network, address)
}

func (l *link) cut(t testing.TB, conn *nats.Conn) {
	t.Helper()
	l.down.Store(true)
	require.NoError(t, conn.ForceReconnect())
}

func (l *link) connect(t testing.TB) jetstream.JetStream {
	return connect(t, nats.SetCustomDialer(l), nats.MaxReconnects(-1), nats.ReconnectWait(10*time.Millisecond))
}

func TestRunGoesOnAfterAReconnect(t *testing.T) {
	t.Parallel()
	q, l, ids := newQueue(t, withAckWait(shortWait)), &link{}, make(chan string, 2)
	js := l.connect(t)
	ctx, stop := context.WithCancel(t.Context())
	result := make(chan error)
	r := &Receiver{Handle: func(_ context.Context, d *Delivery) error {
		ids <- d.Header(jetstream.MsgIDHeader)
		return nil
	}}
	go func() { result <- Run(ctx, js, q.name, consumerName, r, 4) }()
	q.publish("before")
	require.Equal(t, "before", <-ids)
	q.settled() // the cut could lose its ack
	l.cut(t, js.Conn())
	q.publish("after")
	l.down.Store(false)
	require.Equal(t, "after", <-ids)
	stop()
	require.NoError(t, <-result)
}

// Without a connection, the client takes what it is to send, and sends it much later.
func TestADeliveryIsLostWhenTheServerDoesNotConfirmItsExtension(t *testing.T) {
	t.Parallel()
	q, l := newQueue(t, withAckWait(time.Second)), &link{}
	js := l.connect(t)
	s := q.sourceOn(js)
	q.publish("a")
	d := q.next(s)
	l.cut(t, js.Conn())
	for next := d.Extend(t.Context()); next > 0; next = d.Extend(t.Context()) {
		<-time.After(next)
	}
	require.True(t, d.Lost())
	require.Equal(t, idem.Unsettled, d.Settled())
	l.down.Store(false)
	require.NoError(t, js.Conn().Flush())
	require.Zero(t, d.Extend(t.Context()))
	require.True(t, d.Lost(), "after the reconnect")
}
