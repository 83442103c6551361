package simulation

import "slices"

func (r *run) checkClaim() {
	d := r.delivery
	if d.Guard.shared() && d.job.hasID() && r.claim == nil && !r.failsOpen {
		d.fail(runHasClaim, "%v runs without a claim in the store", d)
	}
}

// checkClaimWritten checks that a run has its claim soon after the store is back, unless another
// claim can have been in the way.
func (r *run) checkClaimWritten() {
	d := r.delivery
	contested := slices.ContainsFunc(d.job.deliveries, func(other *delivery) bool { return other.process != d.process })
	link := d.replica.storeLink
	if d.Guard.shared() && d.job.hasID() && !contested && link.healthyFor(guardRecovery) && link.hadOnly(refuses, hangs, readOnly) && d.claimOf(d.job) == nil {
		d.fail(runHasClaim, "%v is running without a claim, though the store is up", d)
	}
}

// mayFailOpen reports whether p may take the store for down: a call has failed, and no probe can
// have succeeded since.
func (p *process) mayFailOpen() bool {
	return p.Guard == failOpen && p.replica.storeLink.failedWithin(guardRecovery)
}

// checkOnce checks that r is neither beside another run of its job, nor after a success.
func (r *run) checkOnce() {
	d := r.delivery
	if d.Guard == noGuard || !d.job.hasID() {
		return
	}
	for _, earlier := range d.job.runs {
		if (earlier.end == never || earlier.result.isSuccess()) && !r.mayRepeat(earlier) {
			d.fail(runsOnce, "%v repeats the run of %v that began at %.3fs", d, earlier.delivery, earlier.start.Seconds())
		}
	}
}

// mayRepeat has the cases of "When a message can still run twice" in docs/replicas.md.
func (r *run) mayRepeat(earlier *run) bool {
	asked := r.delivery.arrivedAt // time in the Receiver doesn't count, unless a wrapper hides the guard
	if r.delivery.Wrapped {
		asked = r.start
	}
	switch p := r.delivery.process; {
	case p == earlier.delivery.process && asked < earlier.end+memoryWindow:
		return false
	case p.Guard == memoryGuard:
		return true
	case r.failsOpen && !p.couldReadCompletion(r.delivery.job):
		return true
	case r.claim == nil:
		return false
	case earlier.failsOpen || earlier.claim == nil: // checkClaimWritten bounds this
		return true
	default:
		return earlier.lostClaimToFault()
	}
}

// couldReadCompletion is for a store that only refuses writes, and so still knows what is completed.
func (p *process) couldReadCompletion(j *job) bool {
	return p.replica.storeLink.hadOnly(readOnly) && p.cluster.isCompleted(j) && p.past(p.cluster.lookup(j.claimID).doneAt+p.Latency)
}

// lostClaimToFault reports whether the claim expired after r had begun, because the process died or
// was cut off from the store for two thirds of the lease.
func (r *run) lostClaimToFault() bool {
	p := r.delivery.process
	excused := func(lapse moment) bool {
		cutOff := p.replica.storeLink.downtime(lapse-p.Lease, lapse, guardRecovery) >= p.Lease*2/3
		return r.start < lapse && p.reached(lapse) && (p.dead || cutOff)
	}
	return slices.ContainsFunc(r.claim.lapses, excused) || !r.claim.released && !r.claim.Done && excused(r.claim.leaseEnd)
}

// checkClaimSettled is for a delivery that is being settled.
func (d *delivery) checkClaimSettled() {
	last := d.lastRun()
	if last.claim == nil {
		return
	}
	storeFailed := d.replica.storeLink.lastFailure >= last.end-maxLateness
	switch {
	case last.result.isSuccess() && !d.cluster.isCompleted(d.job) && (d.Guard == failClosed || !storeFailed):
		d.fail(claimSettled, "the store lacks the completion of %v", d)
	case d.claimOf(d.job) == last.claim && !last.claim.Done && !storeFailed:
		d.fail(claimSettled, "%v still has its claim", d)
	}
}

// checkCleanExit is for a process that has settled all deliveries, and closed its guard.
func (p *process) checkCleanExit() {
	if p.guard != nil && p.stats().InFlight > 0 {
		p.fail(nothingLeft, "%v exits with %+v", p, p.stats())
	}
	if !p.Guard.shared() {
		return
	}
	for _, d := range p.deliveries {
		if d.job.hasID() && d.lastRun().result.isSuccess() && !p.cluster.isCompleted(d.job) {
			p.fail(claimSettled, "Close has returned nil, but the store lacks the completion of %v", d)
		}
		if c := p.claimOf(d.job); c != nil && !c.Done && !p.replica.storeLink.failedWithin(p.Lease+maxLateness) {
			p.fail(nothingLeft, "%v leaves its claim of %v in the store", p, d.job)
		}
	}
}
