package compat

import (
	"cmp"
	"context"
	"os"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemnats"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/servers"
)

type jetStream struct {
	t    *testing.T
	name string
	js   jetstream.JetStream
}

// connectJetStream waits longer than the client's own two seconds, which a busy machine can exceed.
func connectJetStream(t *testing.T) jetstream.JetStream {
	conn, err := nats.Connect(cmp.Or(os.Getenv("IDEM_NATS_URL"), nats.DefaultURL), nats.Timeout(time.Minute))
	if err != nil {
		servers.Missing(t, "NATS", "IDEM_NATS_URL", "its URL", err)
	}
	t.Cleanup(conn.Close)
	js, err := jetstream.New(conn, jetstream.WithDefaultTimeout(time.Minute))
	require.NoError(t, err)
	return js
}

func openJetStream(t *testing.T, name string) broker {
	js := connectJetStream(t)
	for _, stream := range []string{name, dead.of(name)} {
		_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: stream, Subjects: []string{stream + ".>"}})
		require.NoError(t, err)
		t.Cleanup(func() { _ = js.DeleteStream(context.Background(), stream) })
	}
	_, err := js.CreateConsumer(t.Context(), name, jetstream.ConsumerConfig{Durable: group})
	require.NoError(t, err)
	return jetStream{t, name, js}
}

func (b jetStream) subject(q queue) string {
	if q == dead {
		return dead.of(b.name) + "." + b.subject(source)
	}
	return b.name + ".placed"
}

func (b jetStream) put(q queue, m wireMessage) {
	msg := &nats.Msg{Subject: b.subject(q), Header: nats.Header{}, Data: []byte(m.Body)}
	for name, value := range m.Headers {
		msg.Header.Set(name, value)
	}
	_, err := b.js.PublishMsg(b.t.Context(), msg)
	require.NoError(b.t, err)
}

func (b jetStream) get(q queue) wireMessage {
	stream, err := b.js.Stream(b.t.Context(), q.of(b.name))
	require.NoError(b.t, err)
	msg, err := stream.GetLastMsgForSubject(b.t.Context(), b.subject(q))
	require.NoError(b.t, err)
	m := wireMessage{Headers: map[string]string{}, Body: string(msg.Data)}
	for name := range msg.Header {
		m.Headers[name] = msg.Header.Get(name)
	}
	return m
}

func (b jetStream) publisher() (idemoutbox.Publisher, string) {
	return idemnats.NewPublisher(b.js), b.subject(source)
}

func (b jetStream) consume(_ bool, result error) delivered {
	body := func(d *idemnats.Delivery) string { return string(d.Msg().Data()) }
	return consumeOne(b.t, result, body, func(ctx context.Context, r *idemnats.Receiver) error {
		return idemnats.Run(ctx, b.js, b.name, group, r, 1, idemnats.WithDeadLetterPrefix(dead.of(b.name)))
	})
}

func (b jetStream) redrive() (int, error) {
	return idemnats.Redrive(b.t.Context(), b.js, dead.of(b.name))
}
