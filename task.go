package idem

import (
	"context"
	"log/slog"
	"time"
)

// task takes one delivery from its arrival until it is settled. Only one goroutine works on it
// at a time.
type task[D Delivery] struct {
	r          *Receiver[D]
	d          D
	id         Identity
	arrived    time.Time
	stopCtx    context.Context // after its end no run begins
	handlerCtx context.Context // may last longer, by Drain
	lossCtx    context.Context // ends when the delivery is lost, if its adapter can tell

	idErr        error
	panicked     bool       // a stack has been logged
	brokerFailed bool       // a failed call to the broker has been logged
	extension    *extension // nil if the delivery has no Extend

	activity activity
	schedule schedule
	claim    heldClaim
	notice   runNotice
	run      run // the latest
	failures failureRecord
	end      ending // zero until the delivery has ended
}

// ending is what became of a delivery.
type ending struct {
	result Result
	reason string
	err    error // for the caller of Receive
}

// newTask returns a task for d. Tasks are reused: call free.
func newTask[D Delivery](stopCtx, handlerCtx context.Context, r *Receiver[D], d D) *task[D] {
	t, ok := r.tasks.Get().(*task[D])
	if !ok {
		t = new(task[D])
	}
	t.r, t.d, t.arrived = r, d, time.Now()
	t.stopCtx, t.handlerCtx = stopCtx, handlerCtx
	t.idErr = t.identify()
	t.watchForLoss()
	if r.monitor().add(&t.activity, t.id) {
		time.AfterFunc(watchInterval, r.watch)
	}
	return t
}

func (t *task[D]) watchForLoss() {
	t.lossCtx = context.Background()
	limiter, limited := Delivery(t.d).(WaitLimiter)
	if limited {
		t.lossCtx = limiter.WaitContext()
	}
	if d, ok := Delivery(t.d).(extender); ok {
		if !limited {
			t.lossCtx = context.WithoutCancel(t.handlerCtx) // Extend gets its values
		}
		t.extension = startExtension(t.lossCtx, d, leaseOf(t.r.Guard), t.r.Logger)
		t.lossCtx = t.extension.ctx
	}
}

func (t *task[D]) isLost() bool { return t.d.Lost() || t.lossCtx.Err() != nil }

func (t *task[D]) free() {
	r := t.r
	*t = task[D]{}
	r.tasks.Put(t)
}

// handle returns when the delivery is settled or lost.
func (t *task[D]) handle() {
	defer t.cleanUp()
	for !t.ended() {
		t.awaitGroup()
		t.awaitWorker()
		next := t.situation().beforeRun()
		if next != actRun {
			t.schedule.release() // a slow requeue or rejection must not block other messages
		}
		t.apply(next)
	}
}

// now is time.Now at half the cost: it reads only the monotonic clock.
func (t *task[D]) now() time.Time { return t.arrived.Add(time.Since(t.arrived)) }

func (t *task[D]) ended() bool { return t.end.result != 0 }

func (t *task[D]) situation() situation {
	lost, pinned, hold := t.isLost(), t.isPinned(), t.r.holdTimeout()
	blamed := t.r.MaxAttempts > 0 && !t.failures.blamedSince.IsZero()
	return situation{
		stopping:      t.stopCtx.Err() != nil,
		settled:       t.d.Settled() != Unsettled,
		lost:          lost,
		inGrace:       lost && hasGrace(t.d),
		pinned:        pinned,
		overdue:       !pinned && t.schedule.waited && time.Since(t.arrived) >= hold,
		outcome:       t.run.outcome,
		failed:        t.failures.cause != nil,
		duplicate:     t.run.duplicate,
		rejected:      t.failures.rejected,
		failedTooLong: blamed && time.Since(t.failures.blamedSince) >= hold/2,
	}
}

// attempt asks the guard, and runs the handler if the message is new.
func (t *task[D]) attempt() {
	if err := t.prepare(); err != nil {
		t.conclude(err)
		return
	}
	if !t.schedule.mayRun() {
		return
	}
	switch state, err := t.begin(); {
	case err != nil:
		t.conclude(err)
	case state == Completed:
		t.apply(actSkip)
	case state == InFlight:
		if err := t.awaitDuplicate(); err != nil {
			t.conclude(err)
		}
	case t.stopCtx.Err() != nil, t.isLost(): // since the guard was asked: decide again
	case t.resume(): // decide again, knowing the earlier failures
	case !t.notice.begin(t.d):
		t.apply(actDrop)
	default:
		t.conclude(t.callHandler())
	}
}

// prepare repeats the calls for the id and the group that have failed so far.
func (t *task[D]) prepare() error {
	if t.idErr != nil && t.r.Guard != nil {
		t.idErr = t.identify()
		if t.idErr != nil {
			return t.idErr
		}
	}
	if t.schedule.groupErr != nil {
		t.joinGroup()
	}
	return t.schedule.groupErr
}

func (t *task[D]) identify() (err error) {
	defer t.recover("the id function", &err)
	t.id, err = t.d.Identity()
	if err == nil && t.id.ID == "" && t.r.Guard != nil && !t.r.logged.missingID.Swap(true) {
		t.log(slog.LevelWarn, "idem: a message has no id, so its duplicates can't be found; see docs/ids.md")
	}
	return err
}

// conclude records the result of a run, and acts on it.
func (t *task[D]) conclude(err error) {
	t.schedule.startSettling()
	t.run.number++
	t.classify(err)
	t.recordRun()
	s := t.situation()
	t.logRun(s)
	t.apply(s.afterRun())
}

func (t *task[D]) cleanUp() {
	if !t.ended() {
		t.abandon()
	}
	t.notice.end()
	t.schedule.release()
	t.extension.stop()
	var handled time.Time
	if t.end.result == Handled {
		handled = t.run.ended
	}
	t.r.monitor().remove(&t.activity, handled)
	t.leaveGroup()
	if d, ok := Delivery(t.d).(DoneListener); ok {
		d.ReceiverDone()
	}
}
