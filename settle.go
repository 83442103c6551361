package idem

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
)

var (
	errLost      = errors.New("idem: the broker has taken the message back")
	errHeld      = errors.New("idem: another copy of the message has been running for too long")
	errAbandoned = errors.New("idem: the handler has ended its goroutine")
)

// apply carries out a decision. The claim is always settled before the delivery, since the
// message may come again at once.
func (t *task[D]) apply(a action) {
	switch a {
	case actRun:
		t.attempt()
	case actRetry:
		t.reportRetry()
		t.backOff()
	case actRequeueLater:
		t.logFailure("idem: the handler asks for a requeue")
		t.backOff()
	case actAck:
		t.complete()
		t.finish(Handled, "", t.ack())
	case actSkip:
		t.complete()
		t.log(slog.LevelDebug, "idem: duplicate skipped")
		t.finish(Skipped, reasonDuplicate, t.ack())
	case actPostpone:
		if d, ok := Delivery(t.d).(PostponeListener); ok {
			d.Postponed(t.handlerCtx)
		}
		t.release()
		t.finish(Returned, reasonPostponed, t.ack())
	case actReject:
		if !t.reject() {
			t.retryRejection()
		}
	case actDrop:
		t.drop()
	case actRequeueStopped:
		t.requeue(reasonStopped, nil, t.stopError())
	case actRequeueRequested:
		t.requeue(reasonRequested, t.failures.cause, t.failures.cause)
	case actRequeueHeld:
		t.requeue(reasonHeld, nil, errHeld)
	case actRequeueFailing:
		t.requeue(reasonFailing, t.failures.cause, t.failures.cause)
	case actRejectOverdue:
		if !t.failures.rejected && t.failures.counted < t.r.MaxAttempts {
			t.r.warnOfUnreachableAttempts(t.handlerCtx, t.failures.counted)
		}
		if !t.reject() {
			t.apply(actRequeueFailing)
		}
	}
}

// stopError returns the error of the run that the stop has interrupted, or else the context's.
func (t *task[D]) stopError() error {
	if t.run.err != nil {
		return t.run.err
	}
	return t.stopCtx.Err()
}

// isGone reports whether there is nothing left to settle.
func (t *task[D]) isGone() bool { return t.d.Settled() != Unsettled || t.isLost() }

// drop ends a delivery that is gone. If the handler has acked it, the message is handled;
// otherwise it may run again.
func (t *task[D]) drop() {
	settled := t.d.Settled()
	if settled == Ack && t.run.outcome != Postpone {
		t.warnIfArrivedAcked()
		t.complete()
		t.finish(Handled, reasonSelfAcked, t.run.err)
		t.end.err = nil // only the event has it
		return
	}
	if settled == Reject {
		t.r.history.forget(t.historyID())
	}
	t.release()
	switch settled {
	case Ack:
		t.finish(Returned, reasonPostponed, nil)
	case Reject:
		t.log(slog.LevelError, "idem: message rejected by the handler", slog.Any("error", t.run.err))
		t.finish(Rejected, reasonSelfRejected, t.run.err)
	case Unsettled:
		t.finish(Returned, reasonLost, errors.Join(t.failures.cause, errLost))
	default:
		if t.run.number > 0 {
			t.logFailure("idem: the handler has requeued the message")
		}
		t.finish(Returned, reasonSelfRequeued, t.run.err)
	}
}

// abandon ends a delivery whose goroutine is ending, by runtime.Goexit or by a panic.
func (t *task[D]) abandon() {
	t.run.number++
	t.classify(errAbandoned)
	t.log(slog.LevelError, errAbandoned.Error())
	t.recordRun()
	if t.isGone() {
		t.drop()
		return
	}
	t.saveFailures(true)
	t.requeue(reasonAbandoned, errAbandoned, errAbandoned)
}

func (t *task[D]) ack() (err error) {
	defer t.recover("Ack", &err)
	err = t.d.Ack(t.r.ackContext())
	t.logBrokerError("ack", err)
	return err
}

// requeue gives the broker cause, which is nil if the message isn't to blame, and reports err.
func (t *task[D]) requeue(reason string, cause, err error) {
	t.release()
	if !t.isGone() {
		err = errors.Join(err, t.callBroker("requeue", t.d.Requeue, cause))
	}
	t.finish(Returned, reason, err)
}

// reject moves the message to the dead letters, and reports whether that was possible.
func (t *task[D]) reject() bool {
	t.r.history.forget(t.historyID()) // a dead letter that comes back starts anew
	t.release()
	cause := fmt.Errorf("attempt %d failed: %w", t.failures.runs, t.failures.cause)
	if t.callBroker("reject", t.d.Reject, cause) != nil {
		t.failures.addFailedRejection(hasDeadLetters(t.d))
		t.saveFailures(t.isGone())
		return false
	}
	t.log(slog.LevelError, "idem: message rejected", slog.Int("attempts", t.failures.runs), slog.Any("error", t.failures.cause))
	t.finish(Rejected, "", t.failures.cause)
	return true
}

// retryRejection follows a Reject that has failed. Only without a place for dead letters does
// the handler run again.
func (t *task[D]) retryRejection() {
	switch {
	case t.isGone():
		t.drop()
	case t.failures.rejected:
		t.backOff()
	default:
		t.apply(actRetry)
	}
}

// callBroker makes a call that has a time limit, and doesn't end with the handler's context.
func (t *task[D]) callBroker(verb string, call func(context.Context, error) error, cause error) (err error) {
	defer t.recover(verb, &err)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.handlerCtx), brokerTimeout)
	defer cancel()
	err = call(ctx, cause)
	t.logBrokerError(verb, err)
	return err
}

// finish marks the end of the delivery.
func (t *task[D]) finish(result Result, reason string, err error) {
	t.end = ending{result, reason, err}
	if result == Returned {
		t.log(slog.LevelDebug, "idem: the delivery ends unhandled", slog.String("reason", reason))
	}
	t.observe(result, reason, err)
}
