package idempubsub

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"cloud.google.com/go/pubsub/v2"
	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter"
)

// Delivery is one arrival of a message. It is an [idem.Delivery].
type Delivery struct {
	source     *source
	msg        *pubsub.Message
	settlement adapter.Settlement
	ack        chan bool // tells the client's callback whether to ack
}

var _ interface {
	idem.Delivery
	idem.DeadLetterer
	idem.DeliveryCounter
	idem.DeliveryCountReporter
	idem.DoneListener
	idem.Grouper
	idem.HeaderGetter
	idem.SystemNamer
} = (*Delivery)(nil)

// NewDelivery returns a delivery without a server, for a handler's unit test. Ack, Requeue and Reject
// succeed, and [Delivery.Settled] shows which was called. Given the subscription's full name, its
// identity is as under [Run] with these options; if one is invalid, Identity returns the error.
func NewDelivery(subscription string, msg *pubsub.Message, opts ...Option) *Delivery {
	s := &source{name: subscription, id: defaultID(), stream: context.Background()}
	if err := s.apply(opts); err != nil {
		s.id = func(*Delivery) (string, error) { return "", err }
	}
	return &Delivery{source: s, msg: msg, ack: make(chan bool, 1)}
}

// Msg returns the message. Don't call its Ack or Nack, which the Receiver wouldn't notice.
func (d *Delivery) Msg() *pubsub.Message { return d.msg }

// Identity returns Pub/Sub's id of the message, or that of an option, with the subscription's full name.
func (d *Delivery) Identity() (idem.Identity, error) {
	id, err := d.source.id(d)
	return idem.IDAt(id, d.source.name), err
}

// System returns "gcp_pubsub", for metrics and traces.
func (d *Delivery) System() string { return "gcp_pubsub" }

// Header returns an attribute. If none has exactly this name, the case of the name doesn't matter.
func (d *Delivery) Header(name string) string { return adapter.FindHeader(d.msg.Attributes, name) }

// Group returns the ordering key.
func (d *Delivery) Group() string { return d.msg.OrderingKey }

// CountsDeliveries reports whether the subscription has a dead-letter policy. The Receiver then keeps
// the message through an outage.
func (d *Delivery) CountsDeliveries() bool { return d.msg.DeliveryAttempt != nil }

// DeliveryCount returns how often Pub/Sub has delivered the message. Without a dead-letter policy that
// is unknown, and 1.
func (d *Delivery) DeliveryCount() int {
	if !d.CountsDeliveries() {
		return 1
	}
	return *d.msg.DeliveryAttempt
}

// Ack has the client ack the message, within 100 ms. The client hides the errors of that.
func (d *Delivery) Ack(context.Context) error {
	return d.settlement.Settle(idem.Ack, func() error { return d.finish(true) })
}

// Requeue nacks the message. One with an ordering key stays in this process, and runs again before the
// later ones of its key.
func (d *Delivery) Requeue(context.Context, error) error {
	return d.settlement.Settle(idem.Requeue, func() error { return d.finish(false) })
}

// Reject publishes the message to the topic of [WithDeadLetterTopic], and acks it.
func (d *Delivery) Reject(ctx context.Context, cause error) error {
	return d.settlement.Settle(idem.Reject, func() error {
		if d.source.client == nil {
			return nil
		}
		if !d.HasDeadLetters() {
			return errors.New("idempubsub: a message can't be rejected without WithDeadLetterTopic")
		}
		p := d.source.publisher
		topic := p.fullName(d.source.deadLetters)
		err := p.checkTopic(ctx, topic)
		if err == nil {
			err = p.send(ctx, topic, d.deadLetter(cause))
		}
		if err != nil {
			return fmt.Errorf("idempubsub: publishing a dead letter to %s: %w", topic, err)
		}
		return d.finish(true)
	})
}

func (d *Delivery) deadLetter(cause error) *pubsubpb.PubsubMessage {
	letter := &pubsubpb.PubsubMessage{Data: d.msg.Data, OrderingKey: d.msg.OrderingKey, Attributes: make(map[string]string)}
	for name, value := range d.msg.Attributes {
		if !adapter.DescribesDeadLetter(name) && !isReserved(name) {
			letter.Attributes[name] = value
		}
	}
	for _, h := range adapter.Fit(maxMessageSize-sizeOf(letter), attributeOverhead,
		adapter.Header{Name: adapter.OriginHeader, Value: d.source.name + "/" + d.msg.ID},
		adapter.Header{Name: adapter.ErrorHeader, Value: adapter.ErrorText(cause)},
		adapter.Header{Name: adapter.DeliveriesHeader, Value: strconv.Itoa(d.DeliveryCount())},
		adapter.Header{Name: adapter.ReadIDHeader, Value: adapter.ReadID(d.Identity, d.msg.ID)},
	) {
		if len(letter.Attributes) < maxAttributes {
			letter.Attributes[h.Name] = h.Value
		}
	}
	return letter
}

// HasDeadLetters reports whether Run has [WithDeadLetterTopic].
func (d *Delivery) HasDeadLetters() bool { return d.source.deadLetters != "" }

// ReceiverDone requeues a message that the Receiver has left unsettled.
func (d *Delivery) ReceiverDone() { _ = d.Requeue(context.Background(), nil) }

func (d *Delivery) finish(ack bool) error {
	if ack && d.Lost() {
		return errors.New("idempubsub: Drain is over, and the message was nacked")
	}
	d.ack <- ack
	return nil
}

// Settled returns how the delivery was settled.
func (d *Delivery) Settled() idem.Outcome { return d.settlement.Outcome() }

// Lost reports whether Run has closed its stream. The client tells of no other loss, such as a missed
// ack deadline.
func (d *Delivery) Lost() bool { return d.source.stream.Err() != nil }
