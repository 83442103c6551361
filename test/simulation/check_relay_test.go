package simulation

import (
	"context"
	"slices"
	"time"

	"github.com/idem-go/idem/idemoutbox"
)

const relayStopTime = 5 * time.Second

func (p *relayProcess) checkBatch(batch []*entry) {
	if p.past(p.leaseEnd) || p.past(p.stoppedAt) {
		p.fail(oneRelay, "%v has no lease, or is stopping", p)
	}
	if len(batch) > p.cluster.BatchSize {
		p.fail(limitsHold, "the batch has %d messages", len(batch))
	}
	for i, e := range batch {
		if e.Key != "" && slices.ContainsFunc(batch[:i], func(other *entry) bool { return other.Key == e.Key }) {
			p.fail(orderKept, "the batch has two messages of %s", e.Key)
		}
		if e.confirmedTo != nil && !p.mayRepublish(e) {
			p.fail(runsOnce, "%v was confirmed to %v at %.3fs", e, e.confirmedTo, e.confirmedAt.Seconds())
		}
	}
}

// mayRepublish reports whether a fault may have kept the relay that got the confirmation from
// deleting the row while it had the lease. A deployment is no such fault.
func (p *relayProcess) mayRepublish(e *entry) bool {
	first := e.confirmedTo
	sent := e.confirmedAt - p.cluster.Timeout
	cutOff := first.replica.storeLink.downtime(sent-p.cluster.Lease, p.now(), 0) > 0
	return first != p && (first.interrupted || cutOff || e.wasLocked)
}

func (c *relayCluster) checkOrder(e *entry) {
	for _, earlier := range e.follows {
		if !earlier.arrived && !earlier.vanished {
			c.fail(orderKept, "%v overtakes %v", e, earlier)
		}
	}
}

func (c *relayCluster) checkDelete(e *entry) {
	if e.confirmedTo == nil {
		c.fail(nothingLost, "%v was never confirmed", e)
	}
}

func (c *relayCluster) checkFailure(e *entry, f idemoutbox.Failure) {
	if f.Park && !e.refused {
		c.fail(rejectionEarned, "%v is parked, but the broker hasn't refused it", e)
	}
	if !f.Park && f.Backoff <= 0 {
		c.fail(resultHeeded, "%v has no backoff", e)
	}
}

func (p *relayProcess) observe(_ context.Context, e idemoutbox.Event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	published := e.Result == idemoutbox.Published
	if published {
		p.unreported[e.Message.ID]--
	}
	if p.unreported[e.Message.ID] < 0 || published != (e.Err == nil) || (e.Result == idemoutbox.Parked) != idemoutbox.IsPermanent(e.Err) {
		p.fail(eventsTrue, "%v reports %+v", p, e)
	}
}

// checkStop is for a Run that has returned.
func (p *relayProcess) checkStop(err error) {
	if err != nil || !p.reached(p.stoppedAt) {
		p.fail(progress, "Run of %v has returned %v", p, err)
	}
	if p.past(p.stoppedAt + relayStopTime) {
		p.fail(stopsInTime, "Run of %v has taken %v to stop", p, p.now()-p.stoppedAt)
	}
	if !p.replica.storeLink.healthyFor(tcpTimeout) { // a call may have hung since then
		return
	}
	if t := &p.cluster.table; t.leaseToken == p.token && !p.reached(t.leaseEnd) {
		p.fail(nothingLeft, "%v keeps its lease", p)
	}
	for id, n := range p.unreported {
		if n > 0 {
			p.fail(eventsTrue, "%v hasn't reported %s as published", p, id)
		}
	}
}
