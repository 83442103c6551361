package idemnats

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/idem-go/idem"
)

var errLast = errors.New("JetStream would not deliver the message again: it has been delivered as often as MaxDeliver allows")

// message is what a handler sees of a Delivery: a [jetstream.Msg] that records how it is settled.
type message struct{ d *Delivery }

func (m message) Data() []byte         { return m.d.msg.Data() }
func (m message) Headers() nats.Header { return m.d.msg.Headers() }
func (m message) Subject() string      { return m.d.msg.Subject() }
func (m message) Reply() string        { return m.d.msg.Reply() }

func (m message) Metadata() (*jetstream.MsgMetadata, error) {
	if m.d.metaErr != nil {
		return nil, m.d.metaErr
	}
	meta := *m.d.meta
	return &meta, nil
}

func (m message) Ack() error { return m.d.settle(context.Background(), idem.Ack, m.d.msg.Ack) }

func (m message) DoubleAck(ctx context.Context) error {
	if _, limited := ctx.Deadline(); !limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, callTimeout)
		defer cancel()
	}
	return m.d.settle(ctx, idem.Ack, func() error { return m.d.msg.DoubleAck(ctx) })
}

func (m message) Nak() error { return m.NakWithDelay(0) }

// NakWithDelay returns an error on the last delivery, since the message would be lost.
func (m message) NakWithDelay(delay time.Duration) error { return m.d.nak(context.Background(), delay) }

func (m message) InProgress() error {
	if m.d.Settled() != idem.Unsettled {
		return jetstream.ErrMsgAlreadyAckd
	}
	return m.d.msg.InProgress()
}

func (m message) Term() error { return m.d.settle(context.Background(), idem.Reject, m.d.msg.Term) }

// TermWithReason leaves out the reason: servers before 2.10.4 ignore a term that has one,
// and deliver the message again.
func (m message) TermWithReason(string) error { return m.Term() }
