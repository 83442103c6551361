package simulation

import (
	"slices"
	"time"

	"github.com/idem-go/idem"
)

// checkStop is for a Consume that has returned.
func (p *process) checkStop(err error) {
	switch drained := p.stoppedAt + p.drain(); {
	case err != nil, !p.reached(p.stoppedAt):
		p.fail(progress, "Consume of %v has returned %v", p, err)
	case p.past(drained + time.Second):
		p.fail(stopsInTime, "Consume of %v has taken %v to stop", p, p.now()-p.stoppedAt)
	case len(p.held) > 0 && !p.reached(drained):
		p.fail(settledOnce, "Consume has returned within Drain, and left %v", p.held[0])
	}
}

func (d *delivery) checkMissedDeadline() {
	if d.isOpen() && d.message.holder == d && d.replica.brokerLink.healthyFor(d.AckDeadline) {
		d.fail(deadlineKept, "%v has missed its deadline", d)
	}
}

// checkNotIdling checks a process that no server keeps waiting.
func (p *process) checkNotIdling() {
	broker, store := p.replica.brokerLink, p.replica.storeLink
	if broker.calls > 0 || store.calls > 0 || p.mayAwaitStore() {
		return
	}
	stopping, idleWorker := p.reached(p.stoppedAt), len(p.running) < p.workers()
	if idleWorker && !stopping && !p.fetching && len(p.held) < p.maxUnsettled() {
		p.fail(noIdling, "%v has an idle worker, but doesn't fetch", p)
	}
	for _, d := range p.held {
		switch {
		case d.isRunning():
		case stopping:
			p.fail(noIdling, "%v is kept after the stop", d)
		case p.reached(d.lossNoticed()):
			p.fail(noIdling, "%v is kept though it is lost", d)
		case d.isOverdue() && d.hasHoldTimeout() && !d.maySitOutStoreOutage():
			p.fail(limitsHold, "%v is kept beyond HoldTimeout", d)
		case idleWorker && d.isDue():
			p.fail(noIdling, "%v could run", d)
		}
	}
}

// mayAwaitStore reports whether a fault of the store can still keep p's messages waiting.
func (p *process) mayAwaitStore() bool {
	store := p.replica.storeLink
	if store.hadOnly(refuses, readOnly) { // so no call that failed has left a claim
		return p.Guard == failClosed && !store.healthyFor(2*guardRecovery)
	}
	return !store.healthyFor(p.strayClaimLasts())
}

// strayClaimLasts bounds the wait for a claim that nobody renews or releases.
func (s *settings) strayClaimLasts() time.Duration { return s.Lease + maxLateness + 2*guardRecovery }

// lossNoticed returns by when the Receiver is told that d is lost.
func (d *delivery) lossNoticed() moment {
	if d.Broker == plainBroker {
		return never
	}
	return d.lostAt + d.AckDeadline/3
}

// isDue reports whether d has no backoff, duplicate or group to wait for.
func (d *delivery) isDue() bool {
	for _, other := range d.job.deliveries {
		if other != d && d.mayAwaitClaimOf(other) {
			return false
		}
		if other.process == d.process && !d.past(max(other.lastRun().end, other.calledAt)+d.longestBackoff()) {
			return false
		}
	}
	return d.isOpen() && (d.job.group == "" || d.leadsGroup())
}

func (d *delivery) mayAwaitClaimOf(other *delivery) bool {
	local, outage := other.process == d.process, !d.replica.storeLink.healthyFor(d.strayClaimLasts())
	switch {
	case !d.Guard.shared():
		return local && other.doneAt == never
	case local && d.mayPoll() && !d.past(other.doneAt+guardPoll+2*d.Latency):
		return true // the claim has moved to this replica between two polls, so only the next one shows its end
	case local: // if the claim ended just as d began to wait, the guard takes it for another replica's
		return other.doneAt == never || outage && other.doneAt >= d.arrivedAt
	case outage: // d waits a lease from when it last saw the claim
		return !d.past(other.doneAt + d.strayClaimLasts() + d.Lease)
	default:
		return !d.past(other.doneAt + d.strayClaimLasts())
	}
}

// mayPoll reports whether d may have found the claim of another process, and so asks the store until that ends.
func (d *delivery) mayPoll() bool {
	return slices.ContainsFunc(d.job.deliveries, func(other *delivery) bool {
		return other.process != d.process && other.doneAt >= d.arrivedAt
	})
}

func (d *delivery) leadsGroup() bool {
	for _, other := range d.deliveries {
		if other == d || other.job.group != d.job.group || other.position() > d.index {
			continue
		}
		deadLettered := other.BrokerDeadLetters && other.isLast() && other.settled == idem.Requeue
		if other.doneAt == never || other.mayHaveLeftAlone() && !deadLettered && !d.past(other.doneAt+redeliveryWait) {
			return false
		}
	}
	return true
}

// maySitOutStoreOutage reports whether d may have begun a wait without a deadline, so as to save
// its deliveries.
func (d *delivery) maySitOutStoreOutage() bool {
	return d.savesDeliveries() && !d.Wrapped && d.replica.storeLink.lastFailure+guardRecovery >= d.arrivedAt
}
