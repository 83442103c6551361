package idem

import (
	"context"
	"log/slog"
	"time"

	"github.com/idem-go/idem/internal/backoff"
)

// The default backoff.
const (
	firstBackoff = 100 * time.Millisecond
	maxBackoff   = 30 * time.Second
)

// recordRun updates the message's failure record after a run.
func (t *task[D]) recordRun() {
	settled, outcome := t.d.Settled(), t.run.outcome
	switch {
	case settled == Ack, settled == Reject:
		return
	case settled != Unsettled: // the handler has requeued it
		t.failures.add(t.run.err, false)
	case outcome == Ack, outcome == Postpone:
		return
	default:
		interrupted := t.run.revoked || t.stopCtx.Err() != nil
		counts := outcome != Requeue && !t.run.transient && !interrupted
		t.failures.add(t.run.err, counts)
		exhausted := counts && t.r.MaxAttempts > 0 && t.failures.counted >= t.r.MaxAttempts
		t.failures.rejected = outcome == Reject || exhausted
	}
	t.r.monitor().setError(t.run.err)
	t.saveFailures(t.isGone() && !t.run.revoked)
}

// historyID returns what the message's failures are counted by.
func (t *task[D]) historyID() Identity {
	if t.id.ID != "" {
		return t.id
	}
	if d, ok := Delivery(t.d).(RedeliveryKeyer); ok {
		return IDAt(d.RedeliveryKey(), t.id.Destination)
	}
	return t.id
}

func (t *task[D]) saveFailures(owesBackoff bool) {
	t.failures.owesBackoff = owesBackoff
	t.r.history.save(t.historyID(), t.failures)
	t.r.monitor().setFailing(&t.activity, t.failures.first)
}

// resume takes over the failure record of the message's earlier deliveries, and reports whether
// there is one. It is called with the claim, so these have finished writing it.
func (t *task[D]) resume() bool {
	if t.failures.runs > 0 {
		return false
	}
	earlier, found := t.r.history.load(t.historyID())
	if !found {
		return false
	}
	t.failures = earlier
	t.r.monitor().setFailing(&t.activity, earlier.first)
	if earlier.owesBackoff {
		t.backOff()
	}
	return true
}

// backOff waits until the backoff after the latest failure is over.
func (t *task[D]) backOff() {
	t.notice.end()
	t.run.err = nil
	t.r.monitor().enter(&t.activity, phaseBackingOff)
	defer t.r.monitor().enter(&t.activity, phaseWaiting)
	t.wait(func(ctx context.Context) { backoff.Sleep(ctx, t.delay()-time.Since(t.failures.last)) })
}

// delay returns the length of the backoff: the default one if Backoff is nil or panics.
func (t *task[D]) delay() time.Duration {
	attempt := t.failures.runs + t.failures.rejections
	delay := backoff.Exponential(attempt, firstBackoff, maxBackoff)
	if t.r.Backoff != nil {
		_ = t.protect("Backoff", func() { delay = t.r.Backoff(attempt) }) // protect logs it
	}
	return delay
}

// checkAttempts warns if the default backoff can't reach MaxAttempts within HoldTimeout. With
// another Backoff that shows only when a message is rejected for its age.
func (r *Receiver[D]) checkAttempts(ctx context.Context) {
	if r.Backoff != nil {
		return
	}
	left, delay := r.holdTimeout(), firstBackoff
	for attempts := 1; attempts < r.MaxAttempts; attempts++ {
		left -= delay
		if left <= 0 {
			r.warnOfUnreachableAttempts(ctx, attempts)
			return
		}
		delay = min(2*delay, maxBackoff)
	}
}

func (r *Receiver[D]) warnOfUnreachableAttempts(ctx context.Context, reachable int) {
	if r.logged.unreachableAttempts.Swap(true) {
		return
	}
	r.warn(ctx,
		"idem: MaxAttempts can't be reached: a message without a group is rejected when HoldTimeout is over; to outlast an outage, return idem.Transient",
		slog.Int("max_attempts", r.MaxAttempts), slog.Int("reachable", reachable), slog.Duration("hold_timeout", r.holdTimeout()))
}
