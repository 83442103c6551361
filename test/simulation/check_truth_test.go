package simulation

import (
	"context"
	"strconv"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

func (p *process) checkStatus() {
	s := p.receiver.Status()
	var oldestRun time.Duration
	if len(p.running) > 0 {
		oldestRun = p.now() - p.running[0].start
	}
	switch {
	case s.Consuming == p.reached(p.stoppedAt):
		p.fail(statusTrue, "%v reports Consuming: %v", p, s.Consuming)
	case s.Running != len(p.running), s.OldestRun != oldestRun:
		p.fail(statusTrue, "%v has %d runs, the oldest for %v, but reports %+v", p, len(p.running), oldestRun, s)
	case s.Running+s.BackingOff+s.Waiting != len(p.held):
		p.fail(statusTrue, "%v holds %d deliveries, but reports %+v", p, len(p.held), s)
	case s.BackingOff < count(p.held, (*delivery).mustBeBackingOff), s.BackingOff > count(p.held, (*delivery).mayBeBackingOff):
		p.fail(statusTrue, "%v reports %d deliveries that back off", p, s.BackingOff)
	case !s.LastSuccess.Equal(p.lastSuccess()):
		p.fail(statusTrue, "%v reports its last success at %v, not %v", p, s.LastSuccess, p.lastSuccess())
	}
}

func (d *delivery) mustBeBackingOff() bool {
	if d.lastRun().result != failsTransiently || !d.isOpen() || d.isOverdue() || d.reached(d.stoppedAt) {
		return false
	}
	least, _ := d.backoff(len(d.runs))
	return !d.reached(d.lastRun().end + least)
}

func (d *delivery) mayBeBackingOff() bool {
	for _, other := range d.job.deliveries {
		failed := other.process == d.process && len(other.runs)+other.rejects > 0
		if failed && !d.past(max(other.lastRun().end, other.calledAt)+d.longestBackoff()) {
			return !d.isRunning()
		}
	}
	return false
}

func (p *process) lastSuccess() (last time.Time) {
	for _, d := range p.deliveries {
		if end := p.start.Add(d.lastRun().end); d.doneAt != never && d.finalResult() == idem.Handled && end.After(last) {
			last = end
		}
	}
	return last
}

func (p *process) checkStats() {
	if p.guard == nil {
		return
	}
	s := p.stats()
	running := count(p.running, func(r *run) bool { return r.delivery.job.hasID() })
	if s.InFlight < running || s.InFlight > len(p.held) {
		p.fail(statsTrue, "%v holds %d deliveries and runs %d, but reports %+v", p, len(p.held), running, s)
	}
	succeeded := count(p.deliveries, func(d *delivery) bool { return d.job.hasID() && d.lastRun().result.isSuccess() })
	if p.Guard == memoryGuard && s.Completed != uint64(succeeded) {
		p.fail(statsTrue, "%v has had %d successes, but reports %+v", p, succeeded, s)
	}
	if p.reportsStoreDown() && p.replica.storeLink.healthyFor(2*guardRecovery) {
		p.fail(statsTrue, "%v reports that the store is down", p)
	}
}

// stats gives up the lock, since the guard may log.
func (p *process) stats() (s idem.Stats) {
	p.unlocked(func() { s = p.guard.Stats() })
	return s
}

func (p *process) reportsStoreDown() bool {
	guard, ok := p.guard.(*idemstore.Guard)
	return ok && guard.StoreDown()
}

func (p *process) observe(_ context.Context, e idem.Event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	index, err := strconv.Atoi(e.System)
	if err != nil {
		p.fail(eventsTrue, "%+v lacks the System of its delivery", e)
		return
	}
	d := p.deliveries[index]
	if e.Result != idem.Retried {
		p.note("%v is reported as %v %s", d, e.Result, e.Reason)
	}
	waited := p.now() - d.arrivedAt
	if len(d.runs) > 0 {
		waited = d.lastRun().start - d.arrivedAt
	}
	if e.Attempt != len(d.runs) || e.Waited != waited || e.ID != d.job.id.ID || e.Name != queueName {
		p.fail(eventsTrue, "%v has had %d runs and waited %v, but its event is %+v", d, len(d.runs), waited, e)
	}
	d.events = append(d.events, e)
}

// checkEvents checks that a finished delivery has one final event, and that each run is reported once.
func (d *delivery) checkEvents() {
	var unreported time.Duration
	for _, r := range d.runs {
		unreported += r.end - r.start
	}
	for _, e := range d.events {
		unreported -= e.Duration
	}
	final := count(d.events, func(e idem.Event) bool { return e.Result != idem.Retried })
	if final != 1 || d.events[len(d.events)-1].Result != d.finalResult() || unreported != 0 {
		d.fail(eventsTrue, "%v is %v after %d runs, but its events are %+v", d, d.finalResult(), len(d.runs), d.events)
	}
}

func (d *delivery) finalResult() idem.Result {
	switch last := d.lastRun().result; {
	case last == succeeds, last == acksItself:
		return idem.Handled
	case d.requested == idem.Ack && last != postpones:
		return idem.Skipped
	case d.settled == idem.Reject:
		return idem.Rejected
	default:
		return idem.Returned
	}
}

func (d *delivery) checkRunAnnounced(want bool) {
	if d.Broker == partitionBroker && d.announced != want {
		d.fail(eventsTrue, "BeginRun and EndRun don't enclose each run of %v", d)
	}
}
