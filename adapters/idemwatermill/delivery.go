package idemwatermill

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"log/slog"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/logging"
)

const (
	// routerTimeout ends the wait for an ack that never comes, because a middleware further out
	// has replaced the message.
	routerTimeout = time.Hour
	// manyDeliveries is half of the limit at which a quorum queue of RabbitMQ 4 drops a message.
	manyDeliveries = 10
)

var (
	errNotAcked    = errors.New("idemwatermill: the handler succeeded, but the router didn't ack the message: publishing its outputs may have failed")
	errNotPoisoned = errors.New("idemwatermill: the router nacked a rejected message: PoisonQueue is missing or has failed")
)

var payloadSeed = maphash.MakeSeed()

// Delivery is a message on its way through the middleware and the router.
type Delivery struct {
	bridge       *bridge
	msg          *message.Message
	handler      message.HandlerFunc
	id           idem.Identity
	idErr        error
	key          idem.Identity // the same for its redeliveries: id, unless that is empty
	redeliveries int           // as a quorum queue counts them

	msgCtx context.Context // as the message came: a middleware inside may change its context
	// receiveCtx ends with msgCtx, until the router has the result. Pub/Subs end msgCtx on a
	// nack, and the Receiver would take that for a stop, and not count the failure.
	receiveCtx context.Context
	stop       context.CancelFunc
	detach     func() bool

	result     chan result // for the router
	handedOver atomic.Bool // the result is sent
	notAcked   atomic.Bool // by the router, after that
	outcome    atomic.Uint32
	finished   chan struct{}
}

var (
	_ idem.Delivery              = (*Delivery)(nil)
	_ idem.HeaderGetter          = (*Delivery)(nil)
	_ idem.SystemNamer           = (*Delivery)(nil)
	_ idem.RedeliveryKeyer       = (*Delivery)(nil)
	_ idem.LastReporter          = (*Delivery)(nil)
	_ idem.DeliveryCountReporter = (*Delivery)(nil)
	_ idem.DeadLetterer          = (*Delivery)(nil)
	_ idem.BrokerDeadLetterer    = (*Delivery)(nil)
)

// result is what the middleware returns.
type result struct {
	outputs []*message.Message
	err     error
}

func newDelivery(b *bridge, msg *message.Message, h message.HandlerFunc) *Delivery {
	d := &Delivery{bridge: b, msg: msg, handler: h, msgCtx: msg.Context(), result: make(chan result, 1), finished: make(chan struct{})}
	d.redeliveries, _ = strconv.Atoi(d.Header("x-delivery-count")) // 0 on other brokers
	d.receiveCtx, d.stop = context.WithCancel(context.WithoutCancel(d.msgCtx))
	d.detach = context.AfterFunc(d.msgCtx, d.stop)
	d.noticeStop()
	return d
}

// noticeStop does at once what the AfterFunc does a moment later.
func (d *Delivery) noticeStop() {
	if d.msgCtx.Err() != nil {
		d.stop()
	}
}

// run is one attempt: the handler, and the router's publishing of its outputs.
func (d *Delivery) run(ctx context.Context) error {
	outputs, err := d.callHandler(ctx)
	if err != nil || d.Settled() == idem.Requeue {
		return err
	}
	limit, cancel := context.WithTimeout(context.Background(), routerTimeout)
	defer cancel()
	if d.askRouter(limit, result{outputs: outputs}) != idem.Ack {
		d.notAcked.Store(true)
		return errNotAcked
	}
	return nil
}

func (d *Delivery) callHandler(runCtx context.Context) ([]*message.Message, error) {
	defer d.noticeStop()
	deadline, limited := runCtx.Deadline()
	if !limited {
		d.msg.SetContext(d.msgCtx)
		return d.handler(d.msg)
	}
	ctx, cancel := context.WithDeadline(d.msgCtx, deadline)
	defer cancel()
	d.msg.SetContext(ctx)
	outputs, err := d.handler(d.msg)
	for _, output := range outputs { // they often share the run's context, and are published after its end
		output.SetContext(context.WithoutCancel(output.Context()))
	}
	return outputs, err
}

// handOver lets the middleware return, unless it has.
func (d *Delivery) handOver(r result) {
	d.outcome.CompareAndSwap(uint32(idem.Unsettled), uint32(d.Settled())) // a later ack or nack is the router's
	if d.handedOver.CompareAndSwap(false, true) {
		d.detach()
		d.msg.SetContext(d.msgCtx)
		d.result <- r
	}
}

// askRouter hands a result over, and returns how the router has settled the message by the end
// of ctx.
func (d *Delivery) askRouter(ctx context.Context, r result) idem.Outcome {
	d.bridge.withRouter.Store(d.key, d)
	d.handOver(r)
	select {
	case <-d.msg.Acked():
	case <-d.msg.Nacked():
	case <-ctx.Done():
	}
	return settled(d.msg)
}

// finish nacks what isn't handled, because an error would take a good message to the poison queue.
func (d *Delivery) finish() {
	if !d.handedOver.Load() && d.Settled() != idem.Ack {
		d.msg.Nack()
	}
	if d.nearsDeletion() && settled(d.msg) == idem.Requeue {
		d.logError("idemwatermill: a message was nacked near the queue's delivery limit, at which RabbitMQ drops or dead-letters it",
			slog.Int("deliveries", d.redeliveries+1))
	}
	d.handOver(result{})
	d.bridge.withRouter.CompareAndDelete(d.key, d)
	close(d.finished)
}

func (d *Delivery) logError(text string, detail slog.Attr) {
	logging.Log(d.msgCtx, d.bridge.receiver.Logger, slog.LevelError, text, detail, "queue", d.id.Destination, "id", d.id.ID)
}

// Header returns a value of the metadata, or "".
func (d *Delivery) Header(name string) string { return d.msg.Metadata.Get(name) }

// System returns "watermill", for metrics.
func (d *Delivery) System() string { return system }

// ConsumerGroup returns the name of the router's handler, for traces.
func (d *Delivery) ConsumerGroup() string { return message.HandlerNameFromCtx(d.msgCtx) }

// Identity returns the message's id, with the names of its topic and handler as its destination.
func (d *Delivery) Identity() (idem.Identity, error) {
	if d.id == (idem.Identity{}) || d.idErr != nil {
		at := destination(d.msgCtx)
		id, err := d.bridge.id(d.msg, at)
		d.id, d.idErr = idem.IDAt(id, at), err
		d.key = d.id
		if d.id.ID == "" && d.msg.UUID != "" { // with the payload, since publishers may reuse a UUID
			d.key.ID = fmt.Sprintf("%s/%x", d.msg.UUID, maphash.Bytes(payloadSeed, d.msg.Payload))
		}
		d.bridge.awaitNacked(d.key)
	}
	return d.id, d.idErr
}

// RedeliveryKey is for the Receiver, which counts the attempts of a message without an id by it.
func (d *Delivery) RedeliveryKey() string { return d.key.ID }

// Ack lets the router ack the message, unless it has.
func (d *Delivery) Ack(context.Context) error {
	d.settle(idem.Ack)
	return nil
}

// Requeue nacks the message.
func (d *Delivery) Requeue(context.Context, error) error {
	if d.settle(idem.Requeue) {
		d.msg.Nack()
	}
	return nil
}

// Reject makes the cause the router's error, so that PoisonQueue takes the message. It returns an
// error if the router nacks the message instead.
func (d *Delivery) Reject(ctx context.Context, cause error) error {
	if !d.settle(idem.Reject) || d.askRouter(ctx, result{err: cause}) != idem.Requeue {
		return nil
	}
	d.notAcked.Store(true)
	d.outcome.Store(uint32(idem.Unsettled))
	d.logError(errNotPoisoned.Error(), slog.Any("error", cause)) // some Pub/Subs drop what is nacked
	return errNotPoisoned
}

// HasDeadLetters reports whether PoisonQueue has tried to take the message.
func (d *Delivery) HasDeadLetters() bool { return d.Header(middleware.ReasonForPoisonedKey) != "" }

// DeliveryCount returns how often a quorum queue has delivered the message. Elsewhere it is 1.
func (d *Delivery) DeliveryCount() int { return max(d.redeliveries, 0) + 1 }

// Last reports whether a quorum queue has redelivered the message so often that it should not be
// nacked again.
func (d *Delivery) Last() bool { return d.redeliveries >= manyDeliveries }

// BrokerDeadLetters reports whether [WithBrokerDeadLetters] was given. The second result is false:
// only groups need it.
func (d *Delivery) BrokerDeadLetters() (enabled, onNextRequeue bool) {
	return d.bridge.brokerDeadLetters, false
}

func (d *Delivery) nearsDeletion() bool { return d.Last() && !d.bridge.brokerDeadLetters }

func (d *Delivery) settle(o idem.Outcome) bool {
	return d.Settled() == idem.Unsettled && d.outcome.CompareAndSwap(uint32(idem.Unsettled), uint32(o))
}

// Settled returns how the delivery was settled, also if the handler has acked or nacked the
// message itself.
func (d *Delivery) Settled() idem.Outcome {
	if o := idem.Outcome(d.outcome.Load()); o != idem.Unsettled || d.handedOver.Load() {
		return o
	}
	return settled(d.msg)
}

func settled(msg *message.Message) idem.Outcome {
	select {
	case <-msg.Acked():
		return idem.Ack
	case <-msg.Nacked():
		return idem.Requeue
	default:
		return idem.Unsettled
	}
}

// Lost reports whether the router has nacked the message, or its context has ended before that,
// because the router closes or the connection is lost.
func (d *Delivery) Lost() bool { return d.notAcked.Load() || d.receiveCtx.Err() != nil }
