package simulation

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

// adaptedDelivery is a delivery as the Receiver sees it, with the optional methods of its broker.
type adaptedDelivery interface {
	idem.Delivery
	model() *delivery
}

// next is the source of Consume.
func (p *process) next(ctx context.Context) (adaptedDelivery, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.checkMayFetch()
	p.fetching = true
	defer func() { p.fetching = false }()
	for b := p.cluster.broker; ctx.Err() == nil; {
		if b.offer(p) == nil {
			p.awaitBroker(ctx)
			continue
		}
		// So the dice decide which replica gets the message, not the scheduler.
		_ = p.sleep(ctx, p.replica.brokerLink.dice.within(5*time.Millisecond))
		if m := b.offer(p); m != nil {
			return adapt(b.deliver(m, p)), nil
		}
	}
	return nil, ctx.Err()
}

func (p *process) awaitBroker(ctx context.Context) {
	p.unlocked(func() {
		select {
		case <-p.wake:
		case <-ctx.Done():
		}
	})
}

func adapt(d *delivery) adaptedDelivery {
	switch plain := (plainDelivery{d}); d.Broker {
	case sessionBroker:
		return sessionDelivery{limitedDelivery{plain}}
	case deadlineBroker:
		return deadlineDelivery{limitedDelivery{plain}}
	case partitionBroker:
		return partitionDelivery{plain}
	default:
		return plain
	}
}

type plainDelivery struct{ *delivery }

func (d plainDelivery) model() *delivery                 { return d.delivery }
func (d plainDelivery) Identity() (idem.Identity, error) { return d.job.id, nil }
func (d plainDelivery) HasDeadLetters() bool             { return d.DeadLetterQueue }

// Redelivered can't tell on a broker with partitions.
func (d plainDelivery) Redelivered() bool { return d.number > 1 || d.Broker == partitionBroker }

// System lets observe find the delivery that an event is about.
func (d plainDelivery) System() string { return strconv.Itoa(d.index) }

func (d plainDelivery) Ack(ctx context.Context) error {
	return d.settleForReceiver(ctx, idem.Ack, d.checkAck)
}

func (d plainDelivery) Requeue(ctx context.Context, _ error) error {
	return d.settleForReceiver(ctx, idem.Requeue, d.checkRequeue)
}

func (d plainDelivery) Reject(ctx context.Context, cause error) error {
	if errors.Is(cause, idemstore.ErrQuarantined) {
		return d.settleForQuarantine(ctx)
	}
	return d.settleForReceiver(ctx, idem.Reject, d.checkReject)
}

func (d plainDelivery) Settled() idem.Outcome {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.settled
}

func (d plainDelivery) Lost() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lostAt != never
}

func (d plainDelivery) ReceiverDone() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.checkDone()
	d.checkEvents()
	d.checkRunAnnounced(false)
	d.doneAt, d.held = d.now(), without(d.held, d.delivery)
}

// limitedDelivery is of a broker that may have a delivery limit.
type limitedDelivery struct{ plainDelivery }

func (d limitedDelivery) Last() bool { return d.isLast() }

func (d limitedDelivery) BrokerDeadLetters() (enabled, onNextRequeue bool) {
	enabled = d.settings.BrokerDeadLetters
	return enabled, enabled && d.isLast()
}

type sessionDelivery struct{ limitedDelivery }

func (d sessionDelivery) WaitContext() context.Context { return d.waitCtx }
func (d sessionDelivery) Prefetch() int                { return d.settings.Prefetch }

type deadlineDelivery struct{ limitedDelivery }

func (d deadlineDelivery) CountsDeliveries() bool { return d.DeliveryLimit > 0 }

func (d deadlineDelivery) Extend(context.Context) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.dead, d.settled != idem.Unsettled:
		return 0
	case d.lostAt != never:
		if d.job.group != "" {
			d.revoke()
		}
		return 0
	case d.message.holder == d.delivery && d.replica.brokerLink.symptom() == healthy:
		d.deadline.Reset(d.AckDeadline)
	}
	return d.AckDeadline * 3 / 10
}

type partitionDelivery struct{ plainDelivery }

func (d partitionDelivery) Group() string                { return d.job.group }
func (d partitionDelivery) WaitContext() context.Context { return d.waitCtx }
func (d partitionDelivery) RunContext() context.Context  { return d.runCtx }

func (d partitionDelivery) BeginRun() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.checkRunAnnounced(false)
	d.announced = d.lostAt == never
	return d.announced
}

func (d partitionDelivery) EndRun() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.checkRunAnnounced(true)
	d.announced = false
}
