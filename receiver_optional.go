package idem

import (
	"context"
	"time"
)

// This file has the optional interfaces of a Delivery.

// Grouper is a [Delivery] whose broker keeps messages in order, as in a Kafka partition.
type Grouper interface {
	// Group returns the message's group, or "" if it has none. [Receiver.Group] overrides it.
	Group() string
}

// HeaderGetter is a [Delivery] whose message has headers. Tracing reads its context from them.
type HeaderGetter interface {
	// Header returns the value of a header, or "" if the message doesn't have it.
	Header(name string) string
}

// SystemNamer is a [Delivery] that names its kind of broker, for [Event.System].
type SystemNamer interface {
	// System returns the name that OpenTelemetry uses, such as "rabbitmq".
	System() string
}

// Prefetcher is a [Delivery] whose broker limits the unsettled deliveries of a consumer. The
// Receiver warns when messages that can't run fill that limit.
type Prefetcher interface {
	// Prefetch returns the limit, or 0 if it is unknown.
	Prefetch() int
}

// RedeliveryKeyer is a [Delivery] that can recognize a redelivery of a message without an id.
type RedeliveryKeyer interface {
	// RedeliveryKey returns the key by which the Receiver counts the failures of such a message.
	RedeliveryKey() string
}

// RedeliveryReporter is a [Delivery] whose broker tells a redelivery from a first delivery, such
// as that of a redriven dead letter.
type RedeliveryReporter interface {
	// Redelivered reports whether the broker may have delivered this message before. If not, the
	// Receiver never rejects it without a run.
	Redelivered() bool
}

// DeliveryCountReporter is a [Delivery] whose broker counts deliveries. The Receiver warns of a high
// count that its own failures don't explain, since the message may be killing the process.
type DeliveryCountReporter interface {
	// DeliveryCount returns how often the message is known to have been delivered, at least 1.
	DeliveryCount() int
}

// LastReporter is a [Delivery] whose broker may drop a message that is requeued.
type LastReporter interface {
	// Last reports whether a requeue could lose the message. The Receiver then retries it in
	// memory, also beyond HoldTimeout.
	Last() bool
}

// DeliveryCounter is a [Delivery] whose broker may limit how often it delivers a message.
type DeliveryCounter interface {
	// CountsDeliveries reports whether there is such a limit. HoldTimeout then requeues nothing
	// during an outage, since that would use up the deliveries of good messages.
	CountsDeliveries() bool
}

// DeadLetterer is a [Delivery] that knows whether Reject has a dead-letter queue to write to.
type DeadLetterer interface {
	// HasDeadLetters reports whether it has. If so, the Receiver repeats a Reject that fails.
	// Otherwise it runs the handler again.
	HasDeadLetters() bool
}

// BrokerDeadLetterer is a [Delivery] that knows whether the broker itself moves a message to a
// dead-letter queue at its delivery limit.
type BrokerDeadLetterer interface {
	// BrokerDeadLetters reports whether the broker does, and whether the next requeue would
	// reach the limit.
	//
	// If it is enabled, a failing message is requeued in spite of [LastReporter], unless its
	// failure is [Transient]. The outcome [Requeue] then also requeues a message of a group. The
	// group waits for the redelivery, unless onNextRequeue says that there will be none.
	BrokerDeadLetters() (enabled, onNextRequeue bool)
}

// Extender is a [Delivery] whose broker redelivers a message that isn't settled by a deadline.
type Extender interface {
	// Extend asks the broker for more time if that is due. It returns how long to wait before
	// the next call, or 0 if there must be none. The Receiver calls it when the delivery arrives,
	// and then until it is settled, or until one run has lasted longer than the guard's lease.
	//
	// If Extend returns 0 and the delivery is lost, the delivery stops waiting. If it has a
	// group, the context of its handler ends too.
	Extend(ctx context.Context) (next time.Duration)
}

// WaitLimiter is a [Delivery] that signals its loss, so that it stops waiting or backing off at once.
type WaitLimiter interface {
	// WaitContext returns a context that ends when the delivery is lost.
	WaitContext() context.Context
}

// RunLimiter is a [Delivery] that gives a running handler a grace period after the delivery is
// lost, as during a Kafka rebalance. Within that period the message can still be acked or rejected.
type RunLimiter interface {
	// RunContext returns a context that ends with the grace period. The handler's context ends
	// with it.
	RunContext() context.Context
}

// RunListener is a [Delivery] that has to know while its handler runs.
type RunListener interface {
	// BeginRun is called just before the handler. It returns false if the delivery is lost; the
	// handler then doesn't run, and EndRun isn't called.
	BeginRun() bool
	// EndRun is called once the run's result is settled, or its backoff begins.
	EndRun()
}

// GroupListener is a [Delivery] that has to know its group, which [Receiver.Group] may choose.
type GroupListener interface {
	// JoinedGroup is called before the first run, if the delivery has a group.
	JoinedGroup(group string)
}

// PostponeListener is a [Delivery] that has to tell the outcome [Postpone] from other acks.
type PostponeListener interface {
	// Postponed is called before that ack.
	Postponed(ctx context.Context)
}

// DoneListener is a [Delivery] that has to know when the Receiver has finished with it.
type DoneListener interface {
	// ReceiverDone is the Receiver's last call, whether or not the delivery is settled.
	ReceiverDone()
}

func isFirstDelivery(d Delivery) bool {
	r, ok := d.(RedeliveryReporter)
	return ok && !r.Redelivered()
}

func isLast(d Delivery) bool {
	l, ok := d.(LastReporter)
	return ok && l.Last()
}

func countsDeliveries(d Delivery) bool {
	c, ok := d.(DeliveryCounter)
	return ok && c.CountsDeliveries()
}

func hasDeadLetters(d Delivery) bool {
	l, ok := d.(DeadLetterer)
	return ok && l.HasDeadLetters()
}

func brokerDeadLetters(d Delivery) (enabled, onNextRequeue bool) {
	if l, ok := d.(BrokerDeadLetterer); ok {
		enabled, onNextRequeue = l.BrokerDeadLetters()
	}
	return enabled, enabled && onNextRequeue
}

func hasGrace(d Delivery) bool {
	l, ok := d.(RunLimiter)
	return ok && l.RunContext().Err() == nil
}

// runNotice pairs the calls of a [RunListener].
type runNotice struct {
	begun RunListener // nil unless it waits for EndRun
}

// begin reports whether d may run.
func (n *runNotice) begin(d Delivery) bool {
	l, ok := d.(RunListener)
	if ok && !l.BeginRun() {
		return false
	}
	n.begun = l
	return true
}

func (n *runNotice) end() {
	if l := n.begun; l != nil {
		n.begun = nil
		l.EndRun()
	}
}
