package idemamqp

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter"
	amqp "github.com/rabbitmq/amqp091-go"
)

// Delivery is one arrival of a message. It is an [idem.Delivery].
type Delivery struct {
	msg          amqp.Delivery
	queue        string
	id           idFunc   // nil: the MessageId
	session      *session // nil: from NewDelivery
	redeliveries int
	knownID      atomic.Pointer[string] // what the id function has returned
	hasRun       atomic.Bool
	openRuns     int // more than one if a handler passes its delivery to another Receiver
	settlement   adapter.Settlement
}

var (
	_ idem.Delivery              = (*Delivery)(nil)
	_ idem.HeaderGetter          = (*Delivery)(nil)
	_ idem.SystemNamer           = (*Delivery)(nil)
	_ idem.Prefetcher            = (*Delivery)(nil)
	_ idem.RedeliveryReporter    = (*Delivery)(nil)
	_ idem.DeliveryCountReporter = (*Delivery)(nil)
	_ idem.LastReporter          = (*Delivery)(nil)
	_ idem.DeadLetterer          = (*Delivery)(nil)
	_ idem.BrokerDeadLetterer    = (*Delivery)(nil)
	_ idem.WaitLimiter           = (*Delivery)(nil)
	_ idem.RunListener           = (*Delivery)(nil)
)

// NewDelivery returns a delivery to test a handler with. Nobody is told how it is settled;
// Settled returns that.
func NewDelivery(queue string, msg amqp.Delivery) *Delivery {
	d := &Delivery{msg: msg, queue: queue, redeliveries: deliveryCount(&msg)}
	d.msg.Acknowledger = native{d}
	return d
}

// Msg returns the message. Its own Ack, Nack and Reject may be called, but not with multiple:
// that would settle messages that are still being handled.
func (d *Delivery) Msg() *amqp.Delivery { return &d.msg }

// Header returns a header of the message, or "" if there is no text under this name.
func (d *Delivery) Header(name string) string {
	value, _ := d.msg.Headers[name].(string)
	return value
}

// System returns "rabbitmq", for metrics.
func (d *Delivery) System() string { return "rabbitmq" }

// SentAt returns the message's property Timestamp, for [idem.Event.SentAt]. It is zero unless the
// producer sets that property. A [Publisher] sets none by default; the example shows a hook that does.
//
// AMQP's timestamps are in seconds, but many producers write milliseconds. So SentAt reads a timestamp
// beyond the year 9999 as milliseconds.
//
// SentAt is also zero if the message has the header x-death or x-delay. Such a message has waited on
// purpose, in a retry queue or a delayed exchange, so its age doesn't mean that the consumer is behind.
func (d *Delivery) SentAt() time.Time {
	if d.msg.Headers[deathsHeader] != nil || d.msg.Headers["x-delay"] != nil {
		return time.Time{}
	}
	const year10000 = 253402300800 // in Unix seconds; as milliseconds, a day in 1978
	if number := d.msg.Timestamp.Unix(); number >= year10000 {
		return time.UnixMilli(number)
	}
	return d.msg.Timestamp
}

// Ack tells the broker that the message is handled. RabbitMQ doesn't confirm that: if the
// connection breaks now, the message comes again, and is skipped.
func (d *Delivery) Ack(context.Context) error { return d.settle(idem.Ack, false) }

// Requeue makes the broker deliver the message again at once. With a cause that isn't transient,
// that counts towards the delivery limit of a quorum queue. Before RabbitMQ 4.3 it always does.
func (d *Delivery) Requeue(_ context.Context, cause error) error {
	return d.settle(idem.Requeue, cause != nil && !idem.IsTransient(cause))
}

// Reject moves the message to the queue of [WithDeclare] or [WithDeadLetterQueue]; after an error
// it is still unsettled. Without these options it goes to the queue's dead-letter exchange. If
// there is none, the broker drops the message.
//
// While a resource alarm blocks publishing, Reject uses the dead-letter exchange if
// [WithBrokerDeadLetters] or [WithDeclare] says that there is one.
func (d *Delivery) Reject(ctx context.Context, cause error) error {
	if !d.HasDeadLetters() {
		return d.settle(idem.Reject, true)
	}
	readID := adapter.ReadID(d.readIdentity, d.msg.MessageId)
	return d.settlement.Settle(idem.Reject, func() error {
		if d.Lost() {
			return amqp.ErrClosed
		}
		c := d.session.consumer
		switch err := c.publishDeadLetter(ctx, &d.msg, cause, readID); {
		case errors.Is(err, errBlocked) && c.hasDeadLetterExchange():
			c.warnOfAlarm(err)
			return d.session.settle(d, settlement{tag: d.msg.DeliveryTag, outcome: idem.Reject, failed: true})
		case err != nil:
			return err
		}
		return d.session.settle(d, settlement{tag: d.msg.DeliveryTag, outcome: idem.Ack})
	})
}

// settle does nothing the second time: RabbitMQ would close the channel. The delivery is settled
// even after an error. It is lost then, and if the handler has acked it, its redelivery must be skipped.
func (d *Delivery) settle(o idem.Outcome, failed bool) (err error) {
	_ = d.settlement.Settle(o, func() error {
		if d.session != nil {
			err = d.session.settle(d, settlement{d.msg.DeliveryTag, o, failed})
		}
		return nil
	})
	return err
}

// Settled returns how the delivery was settled, also if that was done through Msg.
func (d *Delivery) Settled() idem.Outcome { return d.settlement.Outcome() }

// Lost reports whether the connection or the consumer has ended: then the broker delivers the
// message again.
func (d *Delivery) Lost() bool { return d.session != nil && d.session.isLost() }

// WaitContext ends when the delivery is lost. A handler that runs goes on, so that the redelivery
// can be skipped.
func (d *Delivery) WaitContext() context.Context {
	if d.session == nil {
		return context.Background()
	}
	return d.session.life
}

// Last reports whether the message is so near the delivery limit that it must not be requeued. See
// [WithDeliveryLimit].
func (d *Delivery) Last() bool { return d.session != nil && d.session.limit.isNear(d.redeliveries) }

// BrokerDeadLetters reports whether the queue dead-letters the message at its delivery limit, and
// whether the next requeue exceeds that limit. See [WithBrokerDeadLetters].
func (d *Delivery) BrokerDeadLetters() (enabled, onNextRequeue bool) {
	if d.session == nil || !d.session.consumer.brokerDeadLetters || d.session.limit.limit == NoDeliveryLimit {
		return false, false
	}
	return true, d.session.limit.isReached(d.redeliveries)
}

// BeginRun is for the Receiver. It always returns true.
func (d *Delivery) BeginRun() bool {
	if d.mayHandOver() {
		d.session.consumer.running.begin(d, d.bestID())
	}
	d.hasRun.Store(true)
	return true
}

// EndRun is for the Receiver. A message that is still unsettled after a run, and can't be
// requeued, stops counting towards the default prefetch.
func (d *Delivery) EndRun() {
	if d.mayHandOver() {
		d.session.consumer.running.end(d)
	}
	d.keepIfLast()
}

func (d *Delivery) keepIfLast() {
	if d.Last() && d.Settled() == idem.Unsettled {
		d.session.credit.keep(&d.msg)
	}
}

func (d *Delivery) mayHandOver() bool { return d.session != nil && d.session.consumer.handover }

// Redelivered reports whether the message may have been delivered before.
func (d *Delivery) Redelivered() bool { return d.msg.Redelivered }

// DeliveryCount returns how often a quorum queue has delivered the message. On other queues it is 1.
func (d *Delivery) DeliveryCount() int { return d.redeliveries + 1 }

// HasDeadLetters reports whether Reject publishes to a dead-letter queue.
func (d *Delivery) HasDeadLetters() bool {
	return d.session != nil && d.session.consumer.deadLetterQueue != nil
}

// Prefetch returns how many unsettled messages the broker allows the consumer; 0 after NewDelivery.
func (d *Delivery) Prefetch() int {
	if d.session == nil {
		return 0
	}
	return d.session.credit.total()
}

// native takes the calls that are made through Msg.
type native struct{ d *Delivery }

// nativeRejectTimeout stands in for the context that the client's methods don't have.
const nativeRejectTimeout = 30 * time.Second

var (
	errMultiple     = errors.New("idemamqp: multiple must be false: it would settle messages that are still being handled")
	errNativeReject = errors.New("rejected by the handler")
)

func (n native) Ack(_ uint64, multiple bool) error {
	if multiple {
		return errMultiple
	}
	return n.d.settle(idem.Ack, false)
}

func (n native) Nack(tag uint64, multiple, requeue bool) error {
	switch {
	case multiple:
		return errMultiple
	case requeue:
		return n.d.settle(idem.Requeue, false)
	}
	return n.Reject(tag, false)
}

// Reject requeues the message if its dead letter can't be published. It can't stay unsettled:
// a handler that ignores the error would get it acked.
func (n native) Reject(_ uint64, requeue bool) error {
	if requeue {
		return n.d.settle(idem.Requeue, true)
	}
	ctx, cancel := context.WithTimeout(context.Background(), nativeRejectTimeout)
	defer cancel()
	if err := n.d.Reject(ctx, errNativeReject); err != nil {
		return errors.Join(err, n.d.settle(idem.Requeue, false))
	}
	return nil
}
