package compat

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemnats"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

type jetStream struct {
	t  *testing.T
	js jetstream.JetStream
}

// connectJetStream waits longer than the client's own two seconds, which a busy machine can exceed.
func connectJetStream(t *testing.T, url string) jetstream.JetStream {
	conn, err := nats.Connect(url, nats.Timeout(testkit.Patience))
	testkit.NATS.Require(t, err)
	t.Cleanup(conn.Close)
	js, err := jetstream.New(conn, jetstream.WithDefaultTimeout(testkit.Patience))
	require.NoError(t, err)
	return js
}

// startNATS starts an empty server, and returns its URL.
func startNATS(t *testing.T) string {
	dir := t.TempDir()
	startServer(t, "nats-server", "-a", "127.0.0.1", "-p", "-1", "-js", "-sd", dir, "--ports_file_dir", dir)
	var urls struct{ NATS []string }
	testkit.Eventually(t, "NATS is to name its port", func() bool {
		files, _ := filepath.Glob(filepath.Join(dir, "*.ports"))
		data, _ := os.ReadFile(strings.Join(files, ""))
		return json.Unmarshal(data, &urls) == nil
	})
	return urls.NATS[0]
}

func openJetStream(t *testing.T) broker {
	js := connectJetStream(t, startNATS(t))
	for _, stream := range []string{source, dead} {
		_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: stream, Subjects: []string{stream + ".>"}})
		require.NoError(t, err)
	}
	_, err := js.CreateConsumer(t.Context(), source, jetstream.ConsumerConfig{Durable: group})
	require.NoError(t, err)
	return jetStream{t, js}
}

func (b jetStream) subject(q string) string {
	if q == dead {
		return dead + "." + b.subject(source)
	}
	return source + ".placed"
}

func (b jetStream) put(q string, m wireMessage) {
	msg := &nats.Msg{Subject: b.subject(q), Header: nats.Header{}, Data: []byte(m.Body)}
	for name, value := range m.Headers {
		msg.Header[name] = strings.Split(value, "\n")
	}
	_, err := b.js.PublishMsg(b.t.Context(), msg)
	require.NoError(b.t, err)
}

func (b jetStream) get(q string) wireMessage {
	stream, err := b.js.Stream(b.t.Context(), q)
	require.NoError(b.t, err)
	msg, err := stream.GetLastMsgForSubject(b.t.Context(), b.subject(q))
	require.NoError(b.t, err)
	m := wireMessage{Headers: map[string]string{}, Body: string(msg.Data)}
	for name, values := range msg.Header {
		m.Headers[name] = strings.Join(values, "\n")
	}
	return m
}

func (b jetStream) publisher() (idemoutbox.Publisher, string) {
	return idemnats.NewPublisher(b.js), b.subject(source)
}

func (b jetStream) consume(ids idSource, result error) delivered {
	opts := []idemnats.Option{idemnats.WithDeadLetterPrefix(dead)}
	if ids == tenantID {
		opts = append(opts, idemnats.WithIDFrom(readTenant))
	}
	body := func(d *idemnats.Delivery) string { return string(d.Msg().Data()) }
	return consumeOne(b.t, result, body, func(ctx context.Context, r *idemnats.Receiver) error {
		return idemnats.Run(ctx, b.js, source, group, r, 1, opts...)
	})
}

func (b jetStream) redrive() (int, error) {
	return idemnats.Redrive(b.t.Context(), b.js, dead)
}

// Within its duplicate window a stream would drop a second message with the same Nats-Msg-Id, so a
// redrive puts the id in other headers.
func TestARedriveWithinJetStreamsDuplicateWindow(t *testing.T) {
	t.Parallel()
	open := opener(openJetStream)
	redrive := func(t *testing.T) wireMessage {
		b := open.with(t, source, open.publish(t))
		b.consume(outboxID, errDeclined)
		_, err := b.redrive()
		require.NoError(t, err)
		return b.get(source)
	}
	withFixture(t, "jetstream-redriven", redrive, func(t *testing.T, released wireMessage) {
		require.Equal(t, delivered{"m1", tenant, orderBody}, open.with(t, source, released).consume(outboxID, nil))
		require.Subset(t, redrive(t).Headers, released.Headers)
	})
}
