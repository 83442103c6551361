package simulation

import (
	"cmp"
	"context"
	"time"

	"github.com/idem-go/idem"
)

func (p *process) checkMayFetch() {
	if len(p.held) >= p.maxUnsettled() {
		p.fail(limitsHold, "%v fetches while it holds %d deliveries", p, len(p.held))
	}
}

func (d *delivery) checkMayRun() {
	switch {
	case d.past(d.lostAt):
		d.fail(runIsAllowed, "%v is lost", d)
	case d.past(d.stoppedAt):
		d.fail(runIsAllowed, "%v is stopping", d.process)
	case d.settled != idem.Unsettled, d.settling, d.doneAt != never, d.isRunning():
		d.fail(runIsAllowed, "%v is settled, or runs already", d)
	case len(d.running) >= d.workers():
		d.fail(limitsHold, "%v has no idle worker", d.process)
	}
}

// checkRetry checks that the delivery's latest run calls for another one, and for one now.
func (d *delivery) checkRetry() {
	if len(d.runs) == 0 {
		return
	}
	last := d.lastRun()
	backoff, _ := d.backoff(len(d.runs))
	switch {
	case last.result.isSuccess(), last.result == postpones,
		last.result == asksReject && d.DeadLetterQueue,
		last.result == asksRequeue && d.mayRequeueOnRequest():
		d.fail(resultHeeded, "%v runs again after a run that %s", d, last.result)
	case d.DeadLetterQueue && d.MaxAttempts > 0 && last.counts() && d.leastAttempts() >= d.MaxAttempts:
		d.fail(limitsHold, "%v runs again after %d attempts", d, d.leastAttempts())
	case !d.reached(last.end + backoff):
		d.fail(resultHeeded, "%v runs again before its backoff of %v is over", d, backoff)
	}
}

// leastAttempts returns how many failures the Receiver must have counted for d.
func (d *delivery) leastAttempts() int {
	attempts := count(d.runs, (*run).counts)
	if !d.job.hasID() || d.job.messages > 1 {
		return attempts
	}
	// Failures count across redeliveries. Add those of the deliveries that were requeued just before.
	for i := d.number - 2; i >= 0; i-- {
		earlier := d.job.deliveries[i]
		if earlier.process != d.process || earlier.settled != idem.Requeue || earlier.rejects > 0 || earlier.doneAt >= d.arrivedAt {
			break
		}
		attempts += count(earlier.runs, (*run).counts)
	}
	return attempts
}

// counts reports whether r may use up an attempt: it failed, and not after it was told to stop.
func (r *run) counts() bool {
	return (r.result.isFailure() || r.result == asksReject) && r.end <= min(r.delivery.stoppedAt, r.delivery.revokedAt)
}

// contextBounds returns when the context of a run may end, and when it must. Batch and Quarantine add
// the time that it has waited for them. That overtime also ends with the loss of the delivery.
func (d *delivery) contextBounds(start moment, overtime time.Duration) (earliest, due moment) {
	const minOvertime, pollInterval = time.Millisecond, 100 * time.Millisecond
	cancelled, deadline := d.cancelledAt(), start+cmp.Or(d.Timeout, never)
	if overtime < minOvertime || cancelled < deadline {
		return min(cancelled, deadline), min(cancelled, deadline)
	}
	cut := d.overtimeCutAt(start)
	return min(deadline+overtime, cut), min(deadline+overtime, cut+pollInterval)
}

func (d *delivery) cancelledAt() moment { return min(d.revokedAt, d.stoppedAt+d.drain()) }

func (d *delivery) overtimeCutAt(start moment) moment {
	return max(min(d.lostAt, d.cancelledAt()), start+cmp.Or(d.Timeout, never))
}

func (r *run) checkContext(ctx context.Context) {
	earliest, due := r.delivery.contextBounds(r.start, r.overtime)
	r.delivery.checkContextBounds(ctx, earliest, due)
}

func (d *delivery) checkContextBounds(ctx context.Context, earliest, due moment) {
	switch err := ctx.Err(); {
	case err == nil && d.past(due):
		d.fail(contextEnds, "the context of %v should have ended at %.3fs", d, due.Seconds())
	case err != nil && !d.reached(earliest):
		d.fail(contextEnds, "the context of %v has ended without a reason: %v", d, err)
	}
}
