package idemsqs

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter"
)

// Delivery is one arrival of a message. It is an [idem.Delivery].
//
// A handler that wants to settle the message itself must use these methods. A Delivery doesn't
// notice calls of the client.
type Delivery struct {
	source      *source
	msg         types.Message
	firstID     string    // the MessageId before any redrive
	askedAt     time.Time // SQS has sent the message no earlier
	deadline    adapter.Deadline
	chain       groupChain
	waitCtx     context.Context
	stopWaiting context.CancelFunc

	deadLetterSent bool // used only within a call of settle
}

var _ interface {
	idem.Delivery
	idem.BrokerDeadLetterer
	idem.DeadLetterer
	idem.DeliveryCounter
	idem.Extender
	idem.Grouper
	idem.HeaderGetter
	idem.RedeliveryReporter
	idem.DeliveryCountReporter
	idem.SystemNamer
	idem.WaitLimiter
} = (*Delivery)(nil)

// NewDelivery returns a delivery for a handler's unit test. It needs no SQS: settling succeeds,
// and [Delivery.Settled] shows what the handler did. The queue is a name or a URL.
func NewDelivery(queue string, msg types.Message) *Delivery {
	s, _ := newSource(queue, nil) // only options can fail
	return newDelivery(context.Background(), s, msg)
}

func newDelivery(ctx context.Context, s *source, msg types.Message) *Delivery {
	d := &Delivery{source: s, msg: msg}
	d.firstID = takeFirstID(&d.msg, s.queueURL)
	d.waitCtx, d.stopWaiting = context.WithCancel(context.WithoutCancel(ctx))
	return d
}

// Msg returns the message.
func (d *Delivery) Msg() types.Message { return d.msg }

// System returns "aws_sqs", for metrics and traces.
func (d *Delivery) System() string { return "aws_sqs" }

// Header returns a message attribute of the type String. If none has exactly this name, the
// case of the name doesn't matter.
func (d *Delivery) Header(name string) string {
	return aws.ToString(adapter.FindHeader(d.msg.MessageAttributes, name).StringValue)
}

// Group returns the MessageGroupId in a FIFO queue. In a standard queue it returns "", since
// there a MessageGroupId has nothing to do with order.
func (d *Delivery) Group() string {
	if !isFIFO(d.source.queueURL) {
		return ""
	}
	return groupID(d.msg)
}

// deliveries returns how often SQS has delivered the message, at least 1.
func (d *Delivery) deliveries() int {
	n, _ := strconv.Atoi(systemAttribute(d.msg, types.MessageSystemAttributeNameApproximateReceiveCount))
	return max(1, n)
}

// Identity returns the MessageId, or the id of [WithID], with the queue's name, or that of
// [WithDestination]. A message that [Redrive] has moved keeps its first MessageId as its id.
func (d *Delivery) Identity() (idem.Identity, error) {
	id, err := d.source.id(d)
	return idem.IDAt(id, d.source.name), err
}

// Settled returns how the delivery was settled.
func (d *Delivery) Settled() idem.Outcome { return d.deadline.Outcome() }

// HasDeadLetters returns true: a rejection goes to the queue of [WithDeadLetterQueue] or to the
// redrive policy. So if it fails, the Receiver repeats it without running the handler again.
func (d *Delivery) HasDeadLetters() bool { return true }

// CountsDeliveries makes the Receiver keep the message through an outage, since each requeue counts
// for the redrive policy. It turns false an hour before SQS refuses to extend the message.
func (d *Delivery) CountsDeliveries() bool {
	return time.Since(d.askedAt) < maxVisibility-time.Hour
}

// BrokerDeadLetters reports whether the queue is known to have a redrive policy, and whether this is
// the last delivery that it allows. [Run] reads the policy only if messages can have groups.
func (d *Delivery) BrokerDeadLetters() (enabled, onNextRequeue bool) {
	limit := d.source.maxReceiveCount.Load()
	enabled = limit > 0 && d.CountsDeliveries() // or an outage would keep the message beyond 12 hours
	return enabled, enabled && int64(d.deliveries()) >= limit
}

// Redelivered reports whether the message may have been delivered before.
func (d *Delivery) Redelivered() bool { return d.deliveries() > 1 }

// DeliveryCount returns approximately how often SQS has delivered the message.
func (d *Delivery) DeliveryCount() int { return d.deliveries() }

// Lost reports whether the visibility timeout is over: this message's, or in a FIFO queue that
// of an unhandled message before it in its group.
func (d *Delivery) Lost() bool {
	if d.chain.broken() {
		d.deadline.Expire()
	}
	return d.deadline.Lost()
}

// WaitContext is for the Receiver. It ends when Extend finds the delivery lost, and when the
// delivery is requeued with an earlier one of its group.
func (d *Delivery) WaitContext() context.Context { return d.waitCtx }

// Extend starts the visibility timeout again when a third of it is over. It logs failures.
func (d *Delivery) Extend(ctx context.Context) (next time.Duration) {
	if !d.Lost() {
		next = d.deadline.Extend(ctx, d.restartTimeout)
	}
	if next == 0 && d.Lost() && d.Settled() == idem.Unsettled {
		d.stopWaiting()
	}
	return next
}

func (d *Delivery) restartTimeout(ctx context.Context) error {
	err := d.source.queue.changes.do(ctx, visibilityChange{d.msg.ReceiptHandle, d.source.visibility})
	d.source.reportExtension(ctx, err)
	if isStaleHandle(err) {
		return fmt.Errorf("%w: %w", adapter.ErrLost, err)
	}
	return err
}
