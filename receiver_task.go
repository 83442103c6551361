package idem

import (
	"cmp"
	"context"
	"time"

	"github.com/idem-go/idem/internal/extension"
	"github.com/idem-go/idem/internal/inboxrun"
	"github.com/idem-go/idem/internal/revocable"
)

// task takes one delivery from its arrival until it is settled. Only one goroutine works on it
// at a time.
type task[D Delivery] struct {
	r       *Receiver[D]
	d       D
	id      Identity
	arrived time.Time
	sentAt  time.Time // only for Observe; may be zero

	stopCtx    context.Context // after its end no run begins
	handlerCtx context.Context // may last longer, by Drain
	lossCtx    context.Context // ends when the delivery is lost, if its adapter can tell

	idErr, groupErr error // of the latest call of Identity and of Group

	turn      turn
	claim     heldClaim
	run       run // the latest
	failures  failureRecord
	extension *extension.Extension // nil unless the delivery is an Extender
	notice    runNotice
	activity  activity
	log       deliveryLog

	observedRun int // the number of the latest run that has had its event
}

// run is one attempt: a call of the handler, or a failure on the way to it.
type run struct {
	number    int       // within the delivery, from 1
	started   time.Time // zero if the handler wasn't called
	took      time.Duration
	revoked   bool          // the message went to another consumer meanwhile
	abandoned bool          // the goroutine has ended in it
	inboxes   *inboxrun.Run // may be nil

	err       error
	outcome   Outcome // what err asks for; Unsettled for a plain error
	duplicate bool
	transient bool
	batching  *batching // what a Batch has planned for the retry; may be nil
}

// newTask returns a task for d. Tasks are reused: call free.
func newTask[D Delivery](stopCtx, handlerCtx context.Context, r *Receiver[D], d D) *task[D] {
	t, ok := r.tasks.Get().(*task[D])
	if !ok {
		t = new(task[D])
	}
	t.r, t.d, t.arrived = r, d, time.Now()
	t.stopCtx, t.handlerCtx = stopCtx, handlerCtx
	t.log = deliveryLog{ctx: handlerCtx, id: &t.id, logger: r.Logger, limits: &r.logged}
	t.claim = heldClaim{guard: r.Guard, log: &t.log}
	t.idErr = t.identify()
	if r.Observe != nil {
		t.readSentAt()
	}
	t.watchForLoss()
	if r.monitor().add(&t.activity, t.id) {
		time.AfterFunc(watchInterval, r.runWatchdog)
	}
	return t
}

func (t *task[D]) free() {
	r := t.r
	*t = task[D]{}
	r.tasks.Put(t)
}

// handle drives the delivery until it is settled or lost. Each step returns the next action. A
// good message takes actAwaitTurn, actClaim, actRun and actAck.
func (t *task[D]) handle() (end ending) {
	defer func() {
		if end.result == 0 { // the loop didn't return
			end = t.abandon()
		}
		t.finish(end)
	}()
	next := actAwaitTurn
	for {
		switch next {
		case actAwaitTurn:
			next = t.awaitTurn()
		case actClaim:
			next = t.askGuard()
		case actAwaitClaim:
			next = t.awaitClaim()
		case actRun:
			next = t.conclude(t.callHandler())
		case actRetry:
			t.log.failure("idem: the handler failed, it will run again", &t.run, &t.failures)
			t.observe(Retried, "", t.failures.cause)
			next = actBackOff
		case actRequeueLater:
			t.log.failure("idem: the handler asks for a requeue", &t.run, &t.failures)
			next = actBackOff
		case actBackOff:
			next = t.backOff()
		case actReject:
			next = t.reject()
		case actRejectOverdue:
			next = t.rejectOverdue()
		default:
			return t.settle(next)
		}
	}
}

// awaitTurn waits for the earlier messages of the group and for a worker, unless the delivery has
// to leave first.
func (t *task[D]) awaitTurn() action {
	t.turn.awaitGroup(t.lossCtx)
	t.awaitWorker()
	next := t.situation().beforeRun()
	if next == actRequeueHeld && t.claim.endWatch() {
		next = actSkip
	}
	if next != actClaim {
		t.turn.release() // a slow requeue or rejection must not block other messages
	}
	return next
}

// awaitWorker waits for an idle worker, unless the message isn't going to run.
func (t *task[D]) awaitWorker() {
	if !t.turn.worker.TryAcquire() && t.situation().beforeRun() == actClaim {
		t.wait(t.turn.worker.Acquire)
	}
}

// askGuard claims the message, or finds that it is a duplicate.
func (t *task[D]) askGuard() action {
	if err := t.prepare(); err != nil {
		return t.failEarly(err)
	}
	if !t.turn.hasCome() {
		return actAwaitTurn
	}
	if t.claim.endWatch() {
		return actSkip
	}
	switch state, err := t.claim.begin(t.handlerCtx, t.id, t.arrived); {
	case err != nil:
		return t.failEarly(err)
	case state == Completed:
		return actSkip
	case state == InFlight:
		return actAwaitClaim
	case t.stopCtx.Err() != nil, t.isLost(): // since the guard was asked
		return actAwaitTurn
	}
	switch resumed := t.resumeFailures(); {
	case resumed && t.failures.owesBackoff:
		return actBackOff
	case t.failures.rejected:
		return actAwaitTurn
	case !t.notice.begin(t.d):
		return actDrop
	default:
		return actRun
	}
}

// prepare repeats the calls for the id and the group that have failed so far.
func (t *task[D]) prepare() error {
	if t.idErr != nil && t.r.Guard != nil {
		if t.idErr = t.identify(); t.idErr != nil {
			return t.idErr
		}
	}
	if t.groupErr != nil {
		t.groupErr = t.joinGroup()
	}
	return t.groupErr
}

func (t *task[D]) identify() (err error) {
	defer t.log.recover("the id function", &err)
	t.id, err = t.d.Identity()
	if err == nil && t.id.ID == "" && t.r.Guard != nil {
		t.log.missingID()
	}
	return err
}

func (t *task[D]) joinGroup() (err error) {
	defer t.log.recover("Group", &err)
	if group := t.r.group(t.d); group != "" {
		if d, ok := Delivery(t.d).(GroupListener); ok {
			d.JoinedGroup(group)
		}
		t.turn.join(group, t.id)
	}
	return nil
}

// awaitClaim waits while another delivery has the claim. Whatever Wait returns, the guard is
// asked again.
func (t *task[D]) awaitClaim() action {
	err := t.log.protect("the guard", func() {
		t.wait(func(ctx context.Context) { _ = t.r.Guard.Wait(ctx, t.id) })
	})
	if err != nil {
		return t.failEarly(err)
	}
	return actAwaitTurn
}

// failEarly counts a failure on the way to the handler as a run.
func (t *task[D]) failEarly(err error) action {
	t.run = run{number: t.run.number + 1}
	return t.conclude(err)
}

// callHandler makes one run, and returns the handler's error or panic.
func (t *task[D]) callHandler() (err error) {
	// The claim was checked a moment ago, and the clock is the greatest cost of a message.
	t.run = run{number: t.run.number + 1, started: t.claim.checked}
	ctx, scope := revocable.Begin(t.handlerCtx, t.revocation(), t.r.Timeout)
	if t.failures.runs > 0 {
		ctx = context.WithValue(ctx, retryKey{}, t.failures.batching)
	}
	ctx, t.run.inboxes = inboxrun.Begin(ctx, inboxrun.Message(t.id), t.failures.counted, t.r.Logger, &t.r.logged.inboxes)
	if t.run.inboxes != nil && t.r.guardIsOn() {
		t.run.inboxes.NoteGuard(&cmp.Or(t.r.origin, t.r).logged.guardedFingerprint)
	}
	t.extension.BeginRun(t.run.started)
	t.r.monitor().startRun(&t.activity, t.run.started)
	defer func() {
		t.run.took, t.run.revoked = time.Since(t.run.started), scope.End()
		t.extension.EndRun()
		t.r.monitor().enter(&t.activity, phaseWaiting)
	}()
	defer t.log.recover("the handler", &err)
	if t.failures.runs == 0 {
		t.log.firstRun(t.d)
	}
	return t.r.Handle(ctx, t.d)
}

// revocation returns a context after whose end the handler must stop, or nil. As a rule the run
// of a lost delivery finishes, so that the redelivery is skipped. But when a deadline is missed,
// the group goes on elsewhere, and a late run would overwrite newer state.
func (t *task[D]) revocation() context.Context {
	if d, ok := Delivery(t.d).(RunLimiter); ok {
		return d.RunContext()
	}
	if t.extension != nil && t.turn.inGroup() {
		return t.lossCtx
	}
	return nil
}

// conclude records the result of a run, and decides what follows.
func (t *task[D]) conclude(err error) action {
	t.turn.startSettling()
	t.recordRun(err)
	s := t.situation()
	t.log.runEnded(&t.run, s)
	return s.afterRun()
}

// classify records what err asks for. If one of its methods panics, as those of a nil pointer may,
// the panic takes its place.
func (r *run) classify(err error, log *deliveryLog) {
	r.err = err
	defer log.recover("the handler's error", &r.err)
	r.outcome = outcomeOf(err)
	if err != nil {
		r.duplicate, r.transient = isDuplicate(err), IsTransient(err)
		r.batching = batchingOf(err)
	}
}

// wait calls block without a worker. Its context ends when the delivery has to leave.
func (t *task[D]) wait(block func(context.Context)) {
	t.turn.release()
	t.turn.waited = true
	t.claim.beginWatch(t.id)
	ctx, cancel := context.WithCancel(t.stopCtx)
	defer cancel()
	stopWatching := context.AfterFunc(t.lossCtx, cancel)
	defer stopWatching()
	if !t.isPinned() {
		var stopTimer context.CancelFunc
		ctx, stopTimer = context.WithDeadline(ctx, t.arrived.Add(t.r.holdTimeout()))
		defer stopTimer()
	}
	block(ctx)
}

// watchForLoss sets lossCtx, and starts to extend the ack deadline if there is one.
func (t *task[D]) watchForLoss() {
	t.lossCtx = context.Background()
	values := t.handlerCtx
	if d, ok := Delivery(t.d).(WaitLimiter); ok {
		t.lossCtx = d.WaitContext()
		values = t.lossCtx
	}
	if d, ok := Delivery(t.d).(Extender); ok {
		t.extension = extension.Start(extension.Config{
			Delivery: d, Missed: missedDeadline, Parent: t.lossCtx, Values: values, MaxRun: leaseOf(t.r.Guard), Logger: t.r.Logger,
		})
		t.lossCtx = t.extension.Context()
	}
}

func missedDeadline(e extension.Delivery) bool {
	d := e.(Delivery)
	return d.Settled() == Unsettled && d.Lost()
}

func (t *task[D]) isLost() bool { return t.d.Lost() || t.lossCtx.Err() != nil }

// isGone reports whether there is nothing left to settle.
func (t *task[D]) isGone() bool { return t.d.Settled() != Unsettled || t.isLost() }
