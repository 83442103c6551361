package simulation

import (
	"slices"
	"time"

	"github.com/idem-go/idem"
)

func (d *delivery) checkReject() {
	last, attempts := d.lastRun(), count(d.runsOnRecord(), (*run).counts)
	switch {
	case len(d.runs) == 0:
		d.checkInheritedRejection()
	case last.result == asksReject:
	case d.MaxAttempts > 0 && last.counts() && attempts >= d.MaxAttempts:
	case d.MaxAttempts > 0 && d.job.group == "" && d.isOverdue() && d.timeFailing() >= d.holdTimeout()/2:
	default:
		d.fail(rejectionEarned, "%v is rejected after %d attempts, which took %v", d, attempts, d.timeFailing())
	}
}

// checkInheritedRejection has the two cases in which an earlier delivery's verdict holds. They
// apply to a redriven message only where the broker can't rule out a redelivery.
func (d *delivery) checkInheritedRejection() {
	switch {
	case d.rejects > 0: // checked at the first call
	case d.job.hasID() && plainDelivery{d}.Redelivered() && (d.followsFailedRejection() || d.runsEndDeliveries()):
	case d.message.redriven:
		d.fail(redriveRuns, "%v is rejected without a run", d)
	default:
		d.fail(rejectionEarned, "%v is rejected without a run", d)
	}
}

func (d *delivery) followsFailedRejection() bool {
	return slices.ContainsFunc(d.job.deliveries, func(other *delivery) bool {
		return other.process == d.process && other.rejectFailedAt != never && d.arrivedAt < other.rejectFailedAt+redeliveryWait
	})
}

// runsEndDeliveries reports whether the message has earned its rejection, and two runs have left no
// delivery to reject.
func (d *delivery) runsEndDeliveries() bool {
	runs := d.runsOnRecord()
	earned := slices.ContainsFunc(runs, func(r *run) bool { return r.result == asksReject }) ||
		d.MaxAttempts > 0 && count(runs, (*run).counts) >= d.MaxAttempts
	return earned && count(runs, (*run).endedDelivery) >= 2
}

func (r *run) endedDelivery() bool {
	return r.result == exitsGoroutine || r.result == requeuesItself || r.delivery.lostAt <= r.end
}

// runsOnRecord returns the finished runs that may be held against d: those of its id in its process,
// since the latest rejection there.
func (d *delivery) runsOnRecord() (runs []*run) {
	if !d.job.hasID() {
		return d.runs
	}
	for _, r := range d.job.runs {
		if r.delivery.process == d.process && r.end != never {
			runs = append(runs, r)
		}
	}
	for i, r := range slices.Backward(runs) {
		// A duplicate that was there at the time has carried the count on.
		if at := r.delivery.doneAt; r.delivery.settled == idem.Reject && !d.heldDuplicateOf(r.delivery, at) {
			return runs[i+1:]
		}
	}
	return runs
}

func (p *process) heldDuplicateOf(d *delivery, at moment) bool {
	return slices.ContainsFunc(d.job.deliveries, func(other *delivery) bool {
		return other != d && other.process == p && other.arrivedAt <= at && other.doneAt >= d.arrivedAt
	})
}

// timeFailing returns how long the latest failures in a row, and their backoffs, have taken. Waiting
// for a worker or for the guard is not the message's fault.
func (d *delivery) timeFailing() (total time.Duration) {
	next := d.now()
	for _, r := range slices.Backward(d.runs) {
		if !r.counts() {
			break
		}
		total += min(next, r.end+d.longestBackoff()) - r.start
		next = r.start
	}
	return total
}

// longestBackoff returns the most that d can have to wait after a failure.
func (d *delivery) longestBackoff() time.Duration {
	failures := 0
	for _, other := range d.job.deliveries {
		if other.process == d.process {
			failures += len(other.runs) + other.rejects
		}
	}
	_, most := d.backoff(max(failures, 1))
	return most
}
