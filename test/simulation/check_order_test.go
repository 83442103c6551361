package simulation

import (
	"slices"

	"github.com/idem-go/idem"
)

// checkOrder checks that it is d's turn in its group.
func (d *delivery) checkOrder() {
	if d.job.group == "" {
		return
	}
	for _, r := range d.running {
		if r.delivery.job.group == d.job.group {
			d.fail(orderKept, "%v runs beside %v", d, r.delivery)
		}
	}
	for _, earlier := range d.deliveries[:d.position()] {
		if earlier.job.group == d.job.group && earlier.job != d.job && (earlier.isPending() || earlier.isAwaited()) {
			d.fail(orderKept, "%v overtakes %v", d, earlier)
		}
	}
	if d.Broker == partitionBroker && d.isOpen() && d.message.number == 1 { // the order holds across replicas too
		queue := d.broker.queue
		if first := queue[slices.IndexFunc(queue, func(m *message) bool { return m.job.group == d.job.group })]; first != d.message {
			d.fail(orderKept, "%v overtakes %v in its partition", d, first)
		}
	}
}

// position returns the earliest place that d may have among the deliveries of its process: its own,
// or that of one with its id that went back to the broker.
func (d *delivery) position() int {
	return slices.IndexFunc(d.deliveries, func(other *delivery) bool {
		return other == d || other.job == d.job && d.job.hasID() && other.mayHaveLeftAlone()
	})
}

// leftAlone reports whether d went back to the broker while its group stayed.
func (d *delivery) leftAlone() bool {
	return d.settled == idem.Requeue || d.requested == idem.Requeue || d.Broker == deadlineBroker && d.lostAt != never
}

// mayHaveLeftAlone also covers a delivery that was lost just before its requeue.
func (d *delivery) mayHaveLeftAlone() bool {
	last := d.lastRun().result
	return d.leftAlone() || d.lostAt != never && (last == exitsGoroutine || last == asksRequeue && d.mayRequeueOnRequest())
}

// isPending reports whether d has yet to be settled. Of the calls that fail, only Reject is repeated.
func (d *delivery) isPending() bool {
	return d.isOpen() && d.requested != idem.Ack && d.requested != idem.Requeue
}

// isAwaited reports whether d's group has to wait for its redelivery to arrive, or to finish.
func (d *delivery) isAwaited() bool {
	finished := d.requested == idem.Ack || d.settled == idem.Ack || d.settled == idem.Reject
	if !d.leftAlone() || finished || d.isLast() || !d.job.hasID() || d.position() != d.index {
		return false
	}
	for _, again := range d.deliveries[d.index+1:] {
		if again.job == d.job {
			return again.arrivedAt < d.doneAt+redeliveryWait && again.isPending()
		}
	}
	return !d.reached(d.doneAt + redeliveryWait)
}
