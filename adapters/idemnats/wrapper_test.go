package idemnats

import (
	"bytes"
	"context"
	"maps"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/adapter/adaptertest"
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
	var ran adaptertest.List
	named.runOn(renamingJS{named.js, chosen.name}, &Receiver{Handle: record(&ran, nil)}, 1)
	named.eventually(func() bool { return len(ran.Items()) > 0 })
	require.Equal(t, []string{"right"}, ran.Items())
}

// upperJS turns the data of fetched messages to upper case, and records their acks.
type upperJS struct {
	jetstream.JetStream
	acks *adaptertest.List
}

func wrap(js jetstream.JetStream) upperJS { return upperJS{js, new(adaptertest.List)} }

func (js upperJS) Consumer(ctx context.Context, stream, name string) (jetstream.Consumer, error) {
	consumer, err := js.JetStream.Consumer(ctx, stream, name)
	return &upperConsumer{consumer, js.acks}, err
}

type upperConsumer struct {
	jetstream.Consumer
	acks *adaptertest.List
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
	acks *adaptertest.List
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

func TestASilentServerIsReportedThroughAWrapper(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	proxy, js := q.connectByProxy()
	var logs adaptertest.Log
	r := &Receiver{Handle: record(nil, nil), Logger: logs.Logger()}
	q.runOn(wrap(js), r, 1)
	q.eventually(func() bool { return r.Status().Consuming })
	proxy.Freeze()
	q.logged(&logs, "WARN", errNoResponse.Error())
	proxy.Restore()
	q.eventually(func() bool { return r.Status().Consuming })
}
