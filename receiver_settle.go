package idem

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/idem-go/idem/internal/guardmemory"
	"github.com/idem-go/idem/internal/missingid"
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

// heldClaim is the claim of one delivery. It is kept during a backoff, so that duplicates wait.
type heldClaim struct {
	guard IdempotencyGuard // may be nil
	log   *deliveryLog

	held    bool
	claim   Claim
	since   time.Time // when the claim was begun
	checked time.Time // when begin last let the message run

	memory  *Generational // nil unless the id is being watched
	watched watch
}

// beginWatch is called before a wait. Without a claim, the guard could meanwhile forget that the message
// is a duplicate.
func (c *heldClaim) beginWatch(id Identity) {
	if c.held || c.memory != nil || c.guard == nil || id.ID == "" {
		return
	}
	memory, ok := c.guard.(*Generational)
	if !ok {
		memory, _ = guardmemory.Of(c.guard).(*Generational)
	}
	if !memory.off() {
		_ = c.log.protect("the guard", func() { c.watched, c.memory = memory.beginWatch(c.log.ctx, id), memory }) // protect logs it
	}
}

// endWatch reports whether the message is a duplicate that the guard no longer knows.
func (c *heldClaim) endWatch() (forgotten bool) {
	if memory := c.memory; memory != nil {
		c.memory = nil
		_ = c.log.protect("the guard", func() { forgotten = memory.endWatch(c.log.ctx, c.watched) })
	}
	return forgotten
}

// coversAnotherRun reports whether the claim of an earlier attempt is sure to last. A claim in a
// store may have gone to another replica, and one that is half a lease old might end during the run.
// Behind a wrapper that hides the lease, any claim might.
func (c *heldClaim) coversAnotherRun() bool {
	if !c.held || !c.claim.isLocal() {
		return false
	}
	guard, ok := c.guard.(leaser)
	return ok && time.Since(c.since) < guard.Lease()/2
}

// begin claims the message for a run that begins now. The error is a panic of the guard.
func (c *heldClaim) begin(ctx context.Context, id Identity, arrived time.Time) (state State, err error) {
	if c.guard == nil || c.coversAnotherRun() {
		c.checked = nowAfter(arrived)
		return Begun, nil
	}
	c.release(ctx)
	if id.ID == "" {
		ctx = missingid.Reported(ctx) // the Receiver has warned, so the guard adds no line
	}
	defer c.log.recover("the guard", &err)
	if c.claim, state = c.guard.TryBegin(ctx, id); state == Begun {
		now := nowAfter(arrived)
		c.held, c.since, c.checked = true, now, now
	}
	return state, nil
}

func (c *heldClaim) complete(ctx context.Context) { c.settle(ctx, IdempotencyGuard.Complete) }

func (c *heldClaim) release(ctx context.Context) { c.settle(ctx, IdempotencyGuard.Release) }

func (c *heldClaim) settle(ctx context.Context, settle func(IdempotencyGuard, context.Context, Claim)) {
	if c.held {
		c.held = false
		_ = c.log.protect("the guard", func() { settle(c.guard, ctx, c.claim) }) // protect logs it
	}
}

// awaitsStore reports whether there is no claim, and the guard says that its store is down.
func (c *heldClaim) awaitsStore() bool {
	g, ok := c.guard.(interface{ StoreDown() bool })
	return ok && !c.held && g.StoreDown()
}

// nowAfter is time.Now at half the cost: it reads only the monotonic clock.
func nowAfter(earlier time.Time) time.Time { return earlier.Add(time.Since(earlier)) }

type leaser interface{ Lease() time.Duration }

// leaseOf returns how long a claim of the guard lasts.
func leaseOf(guard IdempotencyGuard) time.Duration {
	if g, ok := guard.(leaser); ok && g.Lease() > 0 {
		return g.Lease()
	}
	return defaultLease
}
