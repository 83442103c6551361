package idemnats

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter"
)

// Delivery is one arrival of a message. It is an [idem.Delivery].
type Delivery struct {
	source  *source
	msg     jetstream.Msg
	meta    *jetstream.MsgMetadata
	metaErr error

	firstPosition string // of a redriven message without Nats-Msg-Id

	settlement adapter.Settlement // what callers see
	deadline   adapter.Deadline   // what the server knows: for it, a parked delivery is unsettled
	handled    atomic.Bool        // Ack was called, even if it failed
}

var _ interface {
	idem.Delivery
	idem.DeadLetterer
	idem.DeliveryCounter
	idem.DoneListener
	idem.Extender
	idem.HeaderGetter
	idem.LastReporter
	idem.PostponeListener
	idem.Prefetcher
	idem.RedeliveryReporter
	idem.DeliveryCountReporter
	idem.SystemNamer
} = (*Delivery)(nil)

// NewDelivery returns a delivery to test a handler with, as if the consumer had delivered msg for
// the first time. It needs no server: [Delivery.Settled] returns what the handler did. Of the
// options only [WithID] and [WithIDFrom] have an effect.
func NewDelivery(stream, consumer string, msg *nats.Msg, opts ...Option) *Delivery {
	s := newSource(stream, consumer, opts)
	s.term, s.deadLetters = true, nil
	d := newDelivery(s, &directMsg{msg: &nats.Msg{Subject: msg.Subject, Header: maps.Clone(msg.Header), Data: msg.Data}})
	sequence := testSequence.Add(1)
	d.metaErr = nil
	d.meta = &jetstream.MsgMetadata{
		Stream: stream, Consumer: consumer, NumDelivered: 1, Timestamp: time.Now(),
		Sequence: jetstream.SequencePair{Stream: sequence, Consumer: sequence},
	}
	return d
}

// testSequence gives each delivery of NewDelivery its own position, and so its own default id.
var testSequence atomic.Uint64

func newDelivery(s *source, msg jetstream.Msg) *Delivery {
	d := &Delivery{source: s, msg: msg, firstPosition: restoreID(msg)}
	if d.meta, d.metaErr = msg.Metadata(); d.metaErr != nil {
		d.meta = new(jetstream.MsgMetadata)
	}
	return d
}

// Msg returns the message. A handler may settle it through its methods too.
func (d *Delivery) Msg() jetstream.Msg { return message{d} }

// System returns "nats", for metrics and traces.
func (d *Delivery) System() string { return "nats" }

// SentAt returns when the stream stored the message, for [idem.Event.SentAt].
func (d *Delivery) SentAt() time.Time { return d.meta.Timestamp }

// ConsumerGroup returns the name of the consumer, for traces.
func (d *Delivery) ConsumerGroup() string { return d.source.consumerName }

// Header returns the first value of a header, whose name is case-sensitive.
func (d *Delivery) Header(name string) string { return d.msg.Headers().Get(name) }

// Identity returns the id in the Nats-Msg-Id header, or that of [WithID]. The id of a message
// without that header is its position in the stream: then a redelivery is skipped, but a message
// that was published twice is handled twice. The destination is the stream and the consumer, since
// each consumer of a stream handles all messages.
func (d *Delivery) Identity() (idem.Identity, error) {
	id, err := d.source.id(d)
	return idem.IDAt(id, d.source.name), err
}

// Ack acknowledges the message.
func (d *Delivery) Ack(ctx context.Context) error {
	d.handled.Store(true)
	return d.wrapError("ack", d.settle(ctx, idem.Ack, d.msg.Ack))
}

// Requeue makes JetStream deliver the message again: in 30 seconds, or in 1.5 if cause is nil.
// It returns an error if MaxDeliver doesn't allow another delivery.
func (d *Delivery) Requeue(ctx context.Context, cause error) error {
	switch {
	case cause != nil:
		return d.Postpone(ctx, d.source.delay)
	case d.source.mustPark() && !d.Last():
		return d.settlement.Settle(idem.Requeue, func() error {
			d.source.parked.Push(d)
			return nil
		})
	default:
		return d.Postpone(ctx, stoppedDelay)
	}
}

// Postpone makes JetStream deliver the message again after a delay. A handler that can't do its
// work yet ends like this:
//
//	return errors.Join(errTooEarly, d.Postpone(ctx, time.Hour))
//
// errTooEarly is any error of the handler's own, and uses no attempt. Without it the result is nil, which
// commits the claim of Do, Once or a store's First, so the next delivery would be skipped as a duplicate.
// A ClaimFirst with KeepFailed keeps its claim after an error too, so there postpone before you call the
// inbox, Do or Once.
//
// Postpone returns an error if MaxDeliver doesn't allow another delivery.
//
// A postponed message counts against the consumer's MaxAckPending, which is 1,000 by default. At
// that limit no new message is delivered, and Run warns. Set it above the number that may wait.
func (d *Delivery) Postpone(ctx context.Context, delay time.Duration) error {
	return d.wrapError("nak", d.nak(ctx, delay))
}

func (d *Delivery) nak(ctx context.Context, delay time.Duration) error {
	return d.settle(ctx, idem.Requeue, func() error {
		if d.Last() {
			return errLast
		}
		return d.msg.NakWithDelay(delay)
	})
}

// Reject moves the message to the dead letters of [WithDeadLetterPrefix], or drops it with
// [WithTerm]. Without either it returns an error.
func (d *Delivery) Reject(ctx context.Context, cause error) error {
	reason, readID := adapter.ErrorText(cause), adapter.ReadID(d.Identity, messageID(d.Msg()))
	return d.wrapError("term", d.settle(ctx, idem.Reject, func() error {
		if !d.source.canReject() {
			return errNoDeadLetters
		}
		if d.source.deadLetters != nil {
			if err := d.source.deadLetters.add(ctx, d, reason, readID); err != nil {
				return err
			}
		}
		return d.msg.Term()
	}))
}

// wrapError turns a result of settle into one of [idem.Delivery], where a second call is no error.
func (d *Delivery) wrapError(verb string, err error) error {
	if err == nil || errors.Is(err, jetstream.ErrMsgAlreadyAckd) {
		return nil
	}
	return fmt.Errorf("idemnats: %s of a message of %s: %w", verb, d.source.name, explain(d.source.conn, err))
}

// settle makes the call, or returns jetstream.ErrMsgAlreadyAckd. It returns when ctx ends, although
// a call of the client can block for as long as the connection does.
func (d *Delivery) settle(ctx context.Context, o idem.Outcome, call func() error) error {
	first := false
	err := d.settlement.Settle(o, func() error {
		first = true
		return d.deadline.Settle(ctx, o, func() error { return adapter.Call(ctx, call) })
	})
	if !first {
		return jetstream.ErrMsgAlreadyAckd
	}
	return err
}

// Settled returns how the message was settled, also if the handler has done that itself.
func (d *Delivery) Settled() idem.Outcome { return d.settlement.Outcome() }

// Redelivered reports whether the message may have been delivered before.
func (d *Delivery) Redelivered() bool { return d.meta.NumDelivered > 1 }

// DeliveryCount returns how often JetStream has delivered the message.
func (d *Delivery) DeliveryCount() int { return int(d.meta.NumDelivered) }

// HasDeadLetters reports whether the options allow [Delivery.Reject].
func (d *Delivery) HasDeadLetters() bool { return d.source.canReject() }

// Prefetch returns the consumer's MaxAckPending, or 0 if it has none.
func (d *Delivery) Prefetch() int { return max(0, d.source.config.Load().MaxAckPending) }

// CountsDeliveries reports whether MaxDeliver is set, so that the Receiver keeps the message
// through an outage.
func (d *Delivery) CountsDeliveries() bool { return d.source.config.Load().MaxDeliver > 0 }

// Last reports whether MaxDeliver allows no further delivery.
func (d *Delivery) Last() bool {
	limit := d.source.config.Load().MaxDeliver
	return limit > 0 && d.meta.NumDelivered >= uint64(limit)
}

// Lost reports whether AckWait is over without an extension that the server has confirmed,
// or the connection is closed. The last delivery is never lost, since nobody else will get it.
func (d *Delivery) Lost() bool {
	if d.Last() || d.source.conn == nil {
		return false
	}
	return d.deadline.Lost() || d.source.conn.IsClosed()
}

// Extend starts AckWait again when a third of it is over. It waits for a response, which
// Msg.InProgress doesn't: while the connection is down, the client only buffers that call, and
// the server delivers the message to another replica.
func (d *Delivery) Extend(ctx context.Context) (next time.Duration) {
	next = d.deadline.Extend(ctx, func(ctx context.Context) error {
		err := adapter.Call(ctx, func() error { return confirm(ctx, d.source.conn, d.msg, wordInProgress) })
		return explain(d.source.conn, err)
	})
	return min(next, watchInterval/2) // AckWait may become shorter
}

// Postponed is called by the Receiver for the outcome [idem.Postpone]. It warns if JetStream may
// have dropped the message that the handler has published.
func (d *Delivery) Postponed(ctx context.Context) {
	if d.Header(jetstream.MsgIDHeader) != "" && d.source.postponeWarnings.Allow(adapter.LogInterval) {
		d.log(ctx, slog.LevelWarn, "idemnats: the outcome idem.Postpone loses a message that was republished with the same "+
			"Nats-Msg-Id, since JetStream drops that as a duplicate; return Delivery.Postpone instead")
	}
}

// ReceiverDone is called by the Receiver when it lets go of the delivery.
func (d *Delivery) ReceiverDone() {
	d.source.pacer.Finished()
	d.source.held.Add(-1)
	if d.Last() && d.Settled() == idem.Unsettled && !d.handled.Load() {
		ctx, cancel := d.source.callContext()
		defer cancel()
		d.abandonLast(ctx)
	}
	d.source.lastDeliveries.Delete(d)
}

func (d *Delivery) log(ctx context.Context, level slog.Level, text string, args ...any) {
	d.source.log(ctx, level, text, append(args, "id", messageID(d.Msg()), "sequence", d.meta.Sequence.Stream)...)
}
