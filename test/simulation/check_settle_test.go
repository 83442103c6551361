package simulation

import "github.com/idem-go/idem"

func (d *delivery) checkMaySettle() {
	if d.settled != idem.Unsettled || d.settling || d.isRunning() || d.doneAt != never {
		d.fail(settledOnce, "%v is settled already, or still runs", d)
	}
	d.checkClaimSettled()
}

// checkDone is for a delivery that the Receiver lets go of.
func (d *delivery) checkDone() {
	switch {
	case d.doneAt != never, d.isRunning():
		d.fail(settledOnce, "the Receiver is done with %v twice, or during a run", d)
	case d.isPending():
		d.fail(settledOnce, "%v is left unsettled", d)
	case d.lastRun().result.isSuccess() && d.requested != idem.Ack && d.settled != idem.Ack:
		d.fail(resultHeeded, "%v has succeeded, but is not acked", d)
	}
	d.checkClaimSettled()
}

func (d *delivery) checkAck() {
	last := d.lastRun().result
	isDuplicate := d.Guard != noGuard && d.job.hasID() && d.job.done
	if !last.isSuccess() && last != postpones && !isDuplicate {
		d.fail(nothingLost, "%v is acked without a success", d)
	}
}

func (d *delivery) checkRequeue() {
	switch last := d.lastRun().result; {
	case d.reached(d.stoppedAt), last == exitsGoroutine:
	case last == asksRequeue && d.mayRequeueOnRequest():
	case d.isOverdue() && d.hasHoldTimeout() && !(d.savesDeliveries() && d.awaitsStore()):
	default:
		d.fail(requeueEarned, "%v should have stayed", d)
	}
}

func (d *delivery) mayRequeueOnRequest() bool {
	return d.BrokerDeadLetters || d.job.group == "" && !d.isLast()
}

func (d *delivery) isOverdue() bool { return d.reached(d.arrivedAt + d.holdTimeout()) }

// hasHoldTimeout is false where a requeue would break the order, lose the message, or use up its
// deliveries in an outage.
func (d *delivery) hasHoldTimeout() bool {
	switch {
	case d.job.group != "":
		return false
	case d.lastRun().result == failsTransiently:
		return !d.isLast() && !d.savesDeliveries()
	default:
		return !d.isLast() || d.BrokerDeadLetters && len(d.runs) > 0
	}
}

// savesDeliveries reports whether the Receiver knows of a delivery limit.
func (s *settings) savesDeliveries() bool {
	return s.BrokerDeadLetters || s.Broker == deadlineBroker && s.DeliveryLimit > 0
}

// awaitsStore reports whether the Receiver must know that d can't begin while the store is down.
func (d *delivery) awaitsStore() bool {
	return d.Guard == failClosed && !d.Wrapped && len(d.job.runs) == 0 && d.reportsStoreDown() && d.past(d.replica.storeLink.lastFailure)
}
