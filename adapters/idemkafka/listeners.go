package idemkafka

import (
	"context"

	"github.com/idem-go/idem"
)

// runState is what the receiver has said about a delivery's handler.
type runState uint8

const (
	// runUnknown lasts until a listener is called. Until then a rebalance goes by the [fallback].
	runUnknown runState = iota
	runBegun
	runEnded // no run begins without BeginRun
)

// JoinedGroup is for the receiver. A requeued record takes the later ones of its group with it.
func (d *Delivery) JoinedGroup(group string) {
	d.source.mu.Lock()
	defer d.source.mu.Unlock()
	d.group = group
}

// BeginRun is for the receiver. It reports whether the handler may run. If so, a rebalance waits
// for EndRun, or until the record is settled.
func (d *Delivery) BeginRun() bool {
	d.source.mu.Lock()
	defer d.source.mu.Unlock()
	if d.isLost() {
		return false
	}
	d.run = runBegun
	d.openRuns++
	return true
}

// EndRun is for the receiver. After the last open run, a rebalance no longer waits for the delivery.
func (d *Delivery) EndRun() {
	d.source.mu.Lock()
	defer d.source.mu.Unlock()
	d.openRuns = max(d.openRuns-1, 0)
	d.endUnlessRunning()
}

// ReceiverDone is called by the receiver when it has let go of the delivery, which may never have run.
func (d *Delivery) ReceiverDone() {
	d.source.mu.Lock()
	defer d.source.mu.Unlock()
	d.endUnlessRunning()
}

// endUnlessRunning allows for a handler that has passed its delivery to another receiver, and is still running. Locked.
func (d *Delivery) endUnlessRunning() {
	if d.openRuns > 0 {
		return
	}
	d.run = runEnded
	if d.part.closing {
		d.source.signal()
	}
}

// WaitContext is for the receiver. The context ends when the delivery is lost, so that a record
// that waits doesn't delay a rebalance.
func (d *Delivery) WaitContext() context.Context {
	d.fallback.expectsDone.Store(true)
	return &d.waitCtx
}

// RunContext is for the receiver, which ends the handler's context with it: when the record is
// unsettled and its partition goes to another member. See [WithRebalanceWait].
func (d *Delivery) RunContext() context.Context { return &d.runCtx }

// hasHadTurn reports whether the delivery has got past waiting for its group. Locked.
func (d *Delivery) hasHadTurn() bool { return d.run != runUnknown || d.fallback.begun }

// mayBeRunning reports whether a rebalance has to wait for the delivery. Locked.
func (d *Delivery) mayBeRunning() bool {
	return d.hasHadTurn() && d.run != runEnded && d.outcome == idem.Unsettled
}

// follows reports whether d must not run before an earlier delivery: it is in the same group, or was
// handed out a moment ago and its group isn't known yet. Locked.
func (d *Delivery) follows(earlier *Delivery) bool {
	if earlier.group == "" {
		return d.fallback.follows(&earlier.fallback)
	}
	return d.group == earlier.group || d.group == "" && !d.hasHadTurn()
}
