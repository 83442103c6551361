package idemlambda

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"strconv"
	"strings"

	"github.com/aws/aws-lambda-go/events"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/adapter"
)

// Delivery is one message of an event. It is an [idem.Delivery]. Lambda learns how it was settled
// when the invocation returns.
type Delivery struct {
	function   *function
	msg        events.SQSMessage
	queue      string // its name
	firstID    string // the MessageId before any redrive by idemsqs
	settlement adapter.Settlement
	failure    error // why it isn't acked, once its turn is over
}

var _ interface {
	idem.Delivery
	idem.DeliveryCountReporter
	idem.Grouper
	idem.HeaderGetter
	idem.RedeliveryReporter
	idem.SystemNamer
} = (*Delivery)(nil)

// NewDelivery returns a delivery without Lambda, for a handler's unit test. It is settled as in an
// invocation, and [Delivery.Settled] shows how. Its queue is the end of msg.EventSourceARN. Its id is
// as under [SQS] with these options; if one is invalid, Identity returns the error.
func NewDelivery(msg events.SQSMessage, opts ...Option) *Delivery {
	f := &function{receiver: new(Receiver), id: defaultID(nil)}
	if err := f.apply(opts); err != nil {
		f.id = func(*Delivery) (string, error) { return "", err }
	}
	return newDelivery(f, msg)
}

func newDelivery(f *function, msg events.SQSMessage) *Delivery {
	d := &Delivery{function: f, msg: msg, queue: msg.EventSourceARN[strings.LastIndexByte(msg.EventSourceARN, ':')+1:], firstID: msg.MessageId}
	if carried := d.attribute(adapter.FirstIDHeader); carried != "" {
		d.firstID = cmp.Or(adapter.DecodeFirstID(carried, d.queue, []byte(msg.Body)), msg.MessageId)
		d.msg.MessageAttributes = maps.Clone(msg.MessageAttributes)
		delete(d.msg.MessageAttributes, adapter.FirstIDHeader) // which a handler might pass on
	}
	return d
}

// Msg returns the message.
func (d *Delivery) Msg() events.SQSMessage { return d.msg }

// Identity returns the MessageId, or the id of an option, with the queue's name. It is the same as
// under idemsqs, so a service can switch between the two.
func (d *Delivery) Identity() (idem.Identity, error) {
	id, err := d.function.id(d)
	return idem.IDAt(id, d.queue), err
}

// System returns "aws_sqs", for metrics and traces.
func (d *Delivery) System() string { return "aws_sqs" }

// Header returns a message attribute of the type String. If none has exactly this name, the case of
// the name doesn't matter.
func (d *Delivery) Header(name string) string {
	return text(adapter.FindHeader(d.msg.MessageAttributes, name))
}

func (d *Delivery) attribute(name string) string { return text(d.msg.MessageAttributes[name]) }

func text(attribute events.SQSMessageAttribute) string {
	if attribute.StringValue == nil {
		return ""
	}
	return *attribute.StringValue
}

// Group returns the MessageGroupId in a FIFO queue. In a standard queue that names a tenant, and
// Group returns "".
func (d *Delivery) Group() string {
	if !strings.HasSuffix(d.queue, ".fifo") {
		return ""
	}
	return d.msg.Attributes["MessageGroupId"]
}

// DeliveryCount returns how often SQS has delivered the message, at least 1.
func (d *Delivery) DeliveryCount() int {
	n, _ := strconv.Atoi(d.msg.Attributes["ApproximateReceiveCount"])
	return max(1, n)
}

// Redelivered reports whether the message may have been delivered before.
func (d *Delivery) Redelivered() bool { return d.msg.Attributes["ApproximateReceiveCount"] != "1" }

// Ack has Lambda delete the message.
func (d *Delivery) Ack(context.Context) error { return d.settle(idem.Ack) }

// Requeue has SQS deliver the message again after its visibility timeout.
func (d *Delivery) Requeue(context.Context, error) error { return d.settle(idem.Requeue) }

// Reject is like Requeue: the message runs again until the queue's redrive policy moves it. So it fails
// for [idemstore.Quarantine], which would forget that the message kills the process.
func (d *Delivery) Reject(_ context.Context, cause error) error {
	if errors.Is(cause, idemstore.ErrQuarantined) {
		return errors.New("idemlambda: a rejected message comes again until the queue's redrive policy moves it")
	}
	return d.settle(idem.Reject)
}

func (d *Delivery) settle(o idem.Outcome) error {
	return d.settlement.Settle(o, func() error { return nil })
}

// Settled returns how the delivery was settled.
func (d *Delivery) Settled() idem.Outcome { return d.settlement.Outcome() }

// Lost returns false: the visibility timeout outlasts the invocation.
func (d *Delivery) Lost() bool { return false }
