package idemnats

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// What a client can send to the reply subject of a message.
const (
	wordAck        = "+ACK"
	wordNak        = "-NAK"
	wordTerm       = "+TERM"
	wordInProgress = "+WPI"
)

// directMsg is a message of a directPuller as a [jetstream.Msg].
type directMsg struct {
	msg  *nats.Msg
	conn *nats.Conn            // nil for NewDelivery
	meta jetstream.MsgMetadata // saves Metadata an allocation; only newDelivery calls that
}

func (m *directMsg) Data() []byte         { return m.msg.Data }
func (m *directMsg) Headers() nats.Header { return m.msg.Header }
func (m *directMsg) Subject() string      { return m.msg.Subject }
func (m *directMsg) Reply() string        { return m.msg.Reply }

func (m *directMsg) Metadata() (*jetstream.MsgMetadata, error) {
	meta, err := m.msg.Metadata()
	if err != nil {
		return nil, err
	}
	m.meta = jetstream.MsgMetadata{
		Sequence: jetstream.SequencePair(meta.Sequence), NumDelivered: meta.NumDelivered, NumPending: meta.NumPending,
		Timestamp: meta.Timestamp, Stream: meta.Stream, Consumer: meta.Consumer, Domain: meta.Domain,
	}
	return &m.meta, nil
}

func (m *directMsg) Ack() error                          { return m.send(wordAck) }
func (m *directMsg) DoubleAck(ctx context.Context) error { return confirm(ctx, m.conn, m, wordAck) }
func (m *directMsg) Nak() error                          { return m.send(wordNak) }
func (m *directMsg) InProgress() error                   { return m.send(wordInProgress) }
func (m *directMsg) Term() error                         { return m.send(wordTerm) }
func (m *directMsg) TermWithReason(string) error         { return m.Term() }

func (m *directMsg) NakWithDelay(delay time.Duration) error {
	if delay <= 0 {
		return m.Nak()
	}
	return m.send(fmt.Sprintf(`%s {"delay": %d}`, wordNak, delay.Nanoseconds()))
}

// send writes to the client's buffer.
func (m *directMsg) send(word string) error {
	if m.conn == nil {
		return nil
	}
	return m.conn.Publish(m.msg.Reply, []byte(word))
}

// confirm sends a word about msg, and waits until the server has acted on it.
func confirm(ctx context.Context, conn *nats.Conn, msg jetstream.Msg, word string) error {
	if conn == nil {
		return nil
	}
	_, err := conn.RequestWithContext(ctx, msg.Reply(), []byte(word))
	return err
}
