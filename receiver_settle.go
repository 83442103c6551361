package idem

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"
)

var (
	errLost      = errors.New("idem: the broker has taken the message back")
	errHeld      = errors.New("idem: HoldTimeout is over while the message waits for a worker, a running duplicate or the guard's store")
	errStoreDown = errors.New("idem: HoldTimeout is over while the guard's store is down")
	errAbandoned = errors.New("idem: the handler has ended its goroutine")
)

// ending is what became of a delivery.
type ending struct {
	result    Result
	reason    string
	err       error // for the event, and for the caller of Receive
	ignored   error // for the event alone: the handler's error after its own ack
	departure departure
}

// settle carries out the last action of a delivery. The claim is always settled before the
// delivery, since the message may come again at once.
func (t *task[D]) settle(last action) ending {
	cause := t.failures.cause
	switch last {
	case actAck:
		t.complete()
		return ending{result: Handled, err: t.ack()}
	case actSkip:
		t.complete()
		t.log.write(slog.LevelDebug, "idem: duplicate skipped")
		return ending{result: Skipped, reason: reasonDuplicate, err: t.ack()}
	case actPostpone:
		if d, ok := Delivery(t.d).(PostponeListener); ok {
			d.Postponed(t.handlerCtx)
		}
		t.claim.release(t.handlerCtx)
		return ending{result: Returned, reason: reasonPostponed, err: t.ack(), departure: outOfOrder}
	case actEndRejected:
		t.log.write(slog.LevelError, "idem: message rejected", slog.Int("attempts", t.failures.runs), slog.Any("error", cause))
		return ending{result: Rejected, err: cause}
	case actRequeueStopped:
		return ending{result: Returned, reason: reasonStopped, err: t.requeue(nil, t.stopCtx.Err())}
	case actRequeueInterrupted:
		return ending{result: Returned, reason: reasonStopped, err: t.requeue(nil, t.run.err)}
	case actRequeueRequested:
		return ending{result: Returned, reason: reasonRequested, err: t.requeue(cause, cause), departure: requeuedAlone(t.d)}
	case actRequeueHeld:
		err := errHeld
		if t.claim.awaitsStore() {
			err = errStoreDown
		}
		return ending{result: Returned, reason: reasonHeld, err: t.requeue(nil, err)}
	case actRequeueFailing:
		return ending{result: Returned, reason: reasonFailing, err: t.requeue(cause, cause)}
	default:
		return t.drop()
	}
}

func (t *task[D]) complete() {
	t.r.history.Forget(t.historyID())
	t.claim.complete(t.handlerCtx)
}

func (t *task[D]) ack() (err error) {
	defer t.log.recover("Ack", &err)
	err = t.d.Ack(t.r.ackContext())
	t.r.monitor().setError(err)
	t.log.brokerError(t.d, "ack", err)
	return err
}

// requeue gives the broker cause, which is nil if the message isn't to blame. It returns err,
// joined with the broker's error.
func (t *task[D]) requeue(cause, err error) error {
	t.claim.release(t.handlerCtx)
	if t.isGone() {
		return err
	}
	return errors.Join(err, t.callBroker("requeue", t.d.Requeue, cause))
}

// reject moves the message to the dead letters. If that fails, it is repeated after a backoff.
// Only without a place for dead letters does the handler run again.
func (t *task[D]) reject() action {
	t.r.history.Forget(t.historyID()) // a dead letter that comes back starts anew
	t.claim.release(t.handlerCtx)
	cause := fmt.Errorf("attempt %d failed: %w", t.failures.runs, t.failures.cause)
	if t.callBroker("reject", t.d.Reject, cause) == nil {
		return actEndRejected
	}
	gone := t.isGone()
	t.failures.addFailedRejection(hasDeadLetters(t.d))
	t.saveFailures(gone)
	switch {
	case gone:
		return actDrop
	case t.failures.rejected:
		return actBackOff
	default:
		return actRetry
	}
}

// rejectOverdue is reject for a delivery that has no time left for a backoff.
func (t *task[D]) rejectOverdue() action {
	if !t.failures.rejected && t.failures.counted < t.r.MaxAttempts {
		t.r.warnOfUnreachableAttempts(t.handlerCtx, t.failures.counted)
	}
	if t.reject() != actEndRejected {
		return actRequeueFailing
	}
	return actEndRejected
}

// callBroker makes a call that has a time limit, and doesn't end with the handler's context.
func (t *task[D]) callBroker(verb string, call func(context.Context, error) error, cause error) (err error) {
	defer t.log.recover(verb, &err)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.handlerCtx), brokerTimeout)
	defer cancel()
	err = call(ctx, cause)
	t.r.monitor().setError(err)
	t.log.brokerError(t.d, verb, err)
	return err
}

// drop ends a delivery that is lost, or that the handler has settled. If the handler has acked it,
// the message is handled; otherwise it may run again.
func (t *task[D]) drop() ending {
	settled, ran := t.d.Settled(), t.run.number > 0
	if settled == Ack && t.run.outcome != Postpone {
		if !ran {
			t.log.arrivedAcked()
		}
		t.complete()
		return ending{result: Handled, reason: reasonSelfAcked, ignored: t.run.err}
	}
	if settled == Reject {
		t.r.history.Forget(t.historyID())
	}
	t.claim.release(t.handlerCtx)
	switch {
	case settled == Ack:
		return ending{result: Returned, reason: reasonPostponed, departure: outOfOrder}
	case settled == Reject:
		t.log.write(slog.LevelError, "idem: message rejected by the handler", slog.Any("error", t.run.err))
		return ending{result: Rejected, reason: reasonSelfRejected, err: t.run.err}
	case settled == Unsettled:
		end := ending{result: Returned, reason: reasonLost, err: errors.Join(t.failures.cause, errLost)}
		if t.extension != nil { // a missed deadline takes one message; a rebalance or a cut takes the whole group
			end.departure = comesBack
		}
		return end
	case ran:
		t.log.failure("idem: the handler has requeued the message", &t.run, &t.failures)
		return ending{result: Returned, reason: reasonSelfRequeued, err: t.run.err, departure: requeuedAlone(t.d)}
	default:
		return ending{result: Returned, reason: reasonSelfRequeued}
	}
}

// abandon ends a delivery whose goroutine is ending, by runtime.Goexit or by a panic.
func (t *task[D]) abandon() ending {
	t.log.write(slog.LevelError, errAbandoned.Error())
	t.run.abandoned = true
	t.recordRun(errAbandoned)
	if t.isGone() {
		return t.drop()
	}
	return ending{result: Returned, reason: reasonAbandoned, err: t.requeue(errAbandoned, errAbandoned), departure: requeuedAlone(t.d)}
}

// finish reports the end of the delivery, and frees all that it holds.
func (t *task[D]) finish(end ending) {
	defer t.cleanUp(end) // also if Observe ends the goroutine
	if end.result == Returned {
		t.log.write(slog.LevelDebug, "idem: the delivery ends unhandled", slog.String("reason", end.reason))
	}
	t.observe(end.result, end.reason, cmp.Or(end.err, end.ignored))
}

func (t *task[D]) cleanUp(end ending) {
	t.notice.end()
	t.turn.release()
	t.extension.Stop()
	t.claim.endWatch()
	var handled time.Time
	if end.result == Handled {
		handled = t.run.started.Add(t.run.took)
	}
	t.r.monitor().remove(&t.activity, handled)
	t.turn.leave(end.departure)
	if d, ok := Delivery(t.d).(DoneListener); ok {
		d.ReceiverDone()
	}
}
