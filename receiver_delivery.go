package idem

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
)

// Delivery is one arrival of a message, as an adapter wraps it.
//
// Ack, Requeue and Reject settle this delivery, at most once: if it is settled, they do
// nothing and return nil. They return when ctx ends, even if the broker's client doesn't.
// All methods may be called from any goroutine. Package idemtest tests these promises.
//
// A delivery may implement more interfaces, which a [Receiver] then uses:
//
//   - to describe the message: [Grouper], [HeaderGetter], [SystemNamer], [RedeliveryKeyer], [RedeliveryReporter], [DeliveryCountReporter]
//   - to describe the broker: [Prefetcher], [LastReporter], [DeliveryCounter], [DeadLetterer], [BrokerDeadLetterer]
//   - for deadlines and rebalances: [Extender], [WaitLimiter], [RunLimiter]
//   - to follow the Receiver: [RunListener], [GroupListener], [PostponeListener], [DoneListener]
//
// For a source that acks on receipt, use [AutoAck].
type Delivery interface {
	// Identity returns the id of the message. If there is a guard, an error counts as a
	// failure of the handler.
	Identity() (Identity, error)
	// Ack tells the broker that the message is handled.
	Ack(ctx context.Context) error
	// Requeue gives the message back, to be delivered again. The cause is the handler's
	// error, or nil if the message didn't fail.
	Requeue(ctx context.Context, cause error) error
	// Reject moves the message to the dead letters. If there is no place for them it
	// returns an error, and the delivery stays unsettled. (RabbitMQ reports no error: without
	// a dead-letter exchange it drops the message.)
	Reject(ctx context.Context, cause error) error
	// Settled returns how the delivery was settled, also if that was done through the
	// broker's own client.
	Settled() Outcome
	// Lost reports whether the broker has taken the message back, because a connection
	// was closed, say. Then it will deliver the message again.
	Lost() bool
}

// Outcome is what becomes of a delivery.
type Outcome uint8

const (
	// Unsettled means that the broker has not been told anything yet.
	Unsettled Outcome = iota
	// Ack means that the message is handled.
	Ack
	// Requeue means that the message is requeued, to be delivered again. If that would break its
	// group's order or exceed the broker's delivery limit, a Receiver retries it in memory instead,
	// unless the broker itself dead-letters messages at that limit: see [BrokerDeadLetterer].
	Requeue
	// Reject means that the message goes to the dead letters.
	Reject
	// Postpone means that the handler has arranged for the message to come again
	// later, under the same id, and that the broker has accepted that copy. This
	// delivery is acked, and the later one runs. If the broker can delay a message
	// itself, use that instead.
	Postpone
)

// String returns the name of the constant.
func (o Outcome) String() string {
	return enumName("Outcome", uint8(o), "Unsettled", "Ack", "Requeue", "Reject", "Postpone")
}

// WithOutcome returns an error with which a handler decides what becomes of the
// delivery, also when it is wrapped further. The err may be nil.
//
//	return idem.WithOutcome(err, idem.Reject)   // to the dead letters, without another attempt
//	return idem.WithOutcome(nil, idem.Postpone) // the handler has published it again, for later
//
// The error has a method Outcome, which returns o.
func WithOutcome(err error, o Outcome) error { return &outcomeError{err: err, outcome: o} }

type outcomeError struct {
	err     error
	outcome Outcome
}

func (e *outcomeError) Error() string {
	if e.err == nil {
		return "idem: outcome " + e.outcome.String()
	}
	return e.err.Error()
}

func (e *outcomeError) Unwrap() error { return e.err }

func (e *outcomeError) Outcome() Outcome { return e.outcome }

// outcomeOf returns what a handler's error means: Unsettled is a failure, to be
// tried again.
func outcomeOf(err error) Outcome {
	if err == nil {
		return Ack
	}
	if with := (*outcomeError)(nil); errors.As(err, &with) {
		return with.outcome
	}
	return Unsettled
}

// ErrDuplicate is what a handler returns when it finds that the message was handled before, as an
// inbox does. It may be wrapped. Its outcome is [Ack], and the delivery is reported as [Skipped].
var ErrDuplicate = WithOutcome(errors.New("idem: the message was handled before"), Ack)

// Transient marks err as an outage of something that the handler depends on, and so as no fault
// of the message. The run is retried with a growing backoff, but counts neither towards
// MaxAttempts nor towards a rejection for age. An outcome of [WithOutcome] still decides.
//
// The result unwraps to err, and may be wrapped further. Transient(nil) is nil.
func Transient(err error) error {
	if err == nil {
		return nil
	}
	return &transientError{err}
}

// IsTransient reports whether err is, or wraps, a result of [Transient].
func IsTransient(err error) bool {
	var transient *transientError
	return errors.As(err, &transient)
}

type transientError struct{ error }

func (e *transientError) Unwrap() error { return e.error }

// AutoAck is the [Delivery] of a source that acks on receipt, or has no acks: RabbitMQ with
// autoAck, core NATS, MQTT without manual acks, a Go channel. A [Receiver] gives its messages
// deduplication, retries and groups, and keeps each until it is handled or rejected.
//
// Such a source never redelivers. A crash loses every message that isn't handled yet. The end of
// Consume's context loses those that aren't running, each with an error in the log; to stop
// without loss, close the channel of [FromChannel] instead. A rejected message is logged as an
// error, and dropped.
type AutoAck[M any] struct {
	msg     M
	id      func(M) Identity
	outcome atomic.Uint32
}

// NewAutoAck returns the delivery of msg. If id is nil, the message has no id.
func NewAutoAck[M any](msg M, id func(M) Identity) *AutoAck[M] {
	return &AutoAck[M]{msg: msg, id: id}
}

// FromChannel returns the function with which [Receiver.Consume] reads a channel. When the
// channel is closed, Consume finishes what it has, and returns.
func FromChannel[M any](messages <-chan M, id func(M) Identity) func(context.Context) (*AutoAck[M], error) {
	return func(ctx context.Context) (*AutoAck[M], error) {
		select {
		case msg, open := <-messages:
			if !open {
				return nil, io.EOF
			}
			return NewAutoAck(msg, id), nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// Msg returns the message.
func (d *AutoAck[M]) Msg() M { return d.msg }

// Identity returns the result of the id function.
func (d *AutoAck[M]) Identity() (Identity, error) {
	if d.id == nil {
		return Identity{}, nil
	}
	return d.id(d.msg), nil
}

// Ack records that the message is handled.
func (d *AutoAck[M]) Ack(context.Context) error {
	d.outcome.CompareAndSwap(uint32(Unsettled), uint32(Ack))
	return nil
}

// Reject drops the message.
func (d *AutoAck[M]) Reject(context.Context, error) error {
	d.outcome.CompareAndSwap(uint32(Unsettled), uint32(Reject))
	return nil
}

// Requeue returns an error, and the delivery stays unsettled.
func (d *AutoAck[M]) Requeue(context.Context, error) error {
	if d.Settled() != Unsettled {
		return nil
	}
	return errors.New("idem: the source has acked the message on receipt, and won't deliver it again")
}

// Settled returns how the delivery was settled in this process.
func (d *AutoAck[M]) Settled() Outcome { return Outcome(d.outcome.Load()) }

// Lost returns false: the source never takes a message back.
func (*AutoAck[M]) Lost() bool { return false }

// Last returns true: there is no other delivery.
func (*AutoAck[M]) Last() bool { return true }
