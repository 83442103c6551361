package idemkafka

import (
	"context"

	"github.com/idem-go/idem"
)

// runState is what the receiver has said about a delivery's handler.
type runState uint8

const (
	// runUnknown lasts until the first run, or forever if a wrapper hides the optional methods. So a
	// rebalance has to assume that the handler runs.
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
	return true
}

// EndRun is for the receiver. A rebalance no longer waits for the delivery.
func (d *Delivery) EndRun() {
	d.source.mu.Lock()
	defer d.source.mu.Unlock()
	d.run = runEnded
	if d.part.closing {
		d.source.signal()
	}
}

// ReceiverDone is called by the receiver when it has let go of the delivery, which may never have run.
func (d *Delivery) ReceiverDone() { d.EndRun() }

// WaitContext is for the receiver. The context ends when the delivery is lost, so that a record
// that waits doesn't delay a rebalance.
func (d *Delivery) WaitContext() context.Context { return &d.waitCtx }

// RunContext is for the receiver, which ends the handler's context with it: when the record is
// unsettled and its partition goes to another member. See [WithRebalanceWait].
func (d *Delivery) RunContext() context.Context { return &d.runCtx }

// mayBeRunning reports whether a rebalance has to wait for the delivery. Locked.
func (d *Delivery) mayBeRunning() bool {
	return d.taken && d.run != runEnded && d.outcome == idem.Unsettled
}
