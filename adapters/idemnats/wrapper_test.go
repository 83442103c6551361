package idemnats

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

// renamingJS looks for every consumer in one stream.
type renamingJS struct {
	jetstream.JetStream
	stream string
}

func (js renamingJS) Consumer(ctx context.Context, _, name string) (jetstream.Consumer, error) {
	return js.JetStream.Consumer(ctx, js.stream, name)
}

func TestAWrapperChoosesTheStream(t *testing.T) {
	t.Parallel()
	named, chosen := newQueue(t), newQueue(t)
	named.publish("wrong")
	chosen.publishMsg(nats.Header{jetstream.MsgIDHeader: {"right"}, "Status": {"404"}}, nil)
	var ran testkit.List
	named.runOn(renamingJS{named.js, chosen.name}, &Receiver{Handle: record(&ran, nil)}, 1)
	testkit.Eventually(named, "a message runs", func() bool { return len(ran.Items()) > 0 })
	require.Equal(t, []string{"right"}, ran.Items())
}

// upperJS turns the data of fetched messages to upper case, and records their acks.
type upperJS struct {
	jetstream.JetStream
	acks *testkit.List
}

func wrap(js jetstream.JetStream) upperJS { return upperJS{js, new(testkit.List)} }

func (js upperJS) Consumer(ctx context.Context, stream, name string) (jetstream.Consumer, error) {
	consumer, err := js.JetStream.Consumer(ctx, stream, name)
	return &upperConsumer{consumer, js.acks}, err
}

type upperConsumer struct {
	jetstream.Consumer
	acks *testkit.List
}

func (c *upperConsumer) Fetch(size int, opts ...jetstream.FetchOpt) (jetstream.MessageBatch, error) {
	batch, err := c.Consumer.Fetch(size, opts...)
	if err != nil {
		return nil, err
	}
	msgs := make(chan jetstream.Msg)
	go func() {
		defer close(msgs)
		for msg := range batch.Messages() {
			msgs <- upperMsg{msg, c.acks}
		}
	}()
	return upperBatch{batch, msgs}, nil
}

type upperBatch struct {
	jetstream.MessageBatch
	msgs chan jetstream.Msg
}

func (b upperBatch) Messages() <-chan jetstream.Msg { return b.msgs }

type upperMsg struct {
	jetstream.Msg
	acks *testkit.List
}

func (m upperMsg) Data() []byte         { return bytes.ToUpper(m.Msg.Data()) }
func (m upperMsg) Headers() nats.Header { return maps.Clone(m.Msg.Headers()) }

func (m upperMsg) Ack() error {
	m.acks.Add(string(m.Data()))
	return m.Msg.Ack()
}

func TestAWrapperChangesAndSettlesMessages(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	q.publishMsg(nats.Header{msgIDHeader: {"redriven"}}, []byte("body"))
	js := wrap(q.js)
	d := q.next(q.sourceOn(js))
	require.Equal(t, "BODY", string(d.Msg().Data()))
	require.Equal(t, "redriven", idOf(d))
	require.NoError(t, d.Ack(t.Context()))
	require.Equal(t, []string{"BODY"}, js.acks.Items())
	q.settled()
}

// A batch for all workers would take 4 seconds on this link.
func TestAWrapperDrainsABacklogOnASlowLink(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	q := newQueue(t, withAckWait(10*time.Second))
	const messages = 160
	for range messages {
		q.publishMsg(nil, make([]byte, 250_000))
	}
	proxy, url := testproxy.ForURL(t, q.url())
	throttle := func(data []byte) ([]byte, bool) {
		time.Sleep(time.Duration(len(data)) * time.Microsecond) // 1 MB/s
		return data, false
	}
	proxy.SetFilters(func() (requests, responses testproxy.Filter) { return throttle, throttle })
	var ran testkit.List
	q.runOn(wrap(connectTo(t, url)), &Receiver{Handle: record(&ran, nil)}, 16)
	for n := range messages {
		testkit.Eventually(t, fmt.Sprint("more than ", n, " are handled"), func() bool { return len(ran.Items()) > n })
	}
	q.settled()
}

// pacedConsumer fetches in simulated time, and gives up on a batch as nats.go 1.56 does.
type pacedConsumer struct {
	jetstream.Consumer
	perMessage time.Duration
	msgs       pacedBatch
	dropped    int
}

type pacedBatch chan jetstream.Msg

func (b pacedBatch) Messages() <-chan jetstream.Msg { return b }
func (pacedBatch) Error() error                     { return nil }

func (c *pacedConsumer) Fetch(size int, _ ...jetstream.FetchOpt) (jetstream.MessageBatch, error) {
	took := min(time.Duration(size)*c.perMessage, fetchTime+clientPatience)
	time.Sleep(took)
	c.msgs = make(chan jetstream.Msg, size)
	for range took / c.perMessage {
		c.msgs <- &directMsg{msg: new(nats.Msg)}
	}
	close(c.msgs)
	c.dropped += size - len(c.msgs)
	return c.msgs, nil
}

func TestAWrappersBatchFollowsTheSpeedOfTheLink(t *testing.T) {
	js := connect(t)
	synctest.Test(t, func(t *testing.T) {
		consumer := &pacedConsumer{}
		p := newPuller(js, consumer, nil)
		for _, consumer.perMessage = range []time.Duration{250 * time.Millisecond, time.Millisecond} {
			for range 20 {
				require.NoError(t, p.pull(t.Context(), pullRequest{Batch: 16, Expires: fetchTime}, func(jetstream.Msg) {}))
			}
		}
		require.Equal(t, 8, consumer.dropped, "only the first batch is too large")
		require.Equal(t, 16, cap(consumer.msgs), "the batch is back at its full size")
	})
}
