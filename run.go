package idem

import (
	"context"
	"errors"
	"time"
)

// run is one call of the handler.
type run struct {
	number  int // within the delivery, from 1
	started time.Time
	took    time.Duration // 0 again once an event has reported it
	ended   time.Time
	revoked bool // its context was ended because the message went to another consumer
	runResult
}

// runResult is what the handler has returned.
type runResult struct {
	err       error // nil again once the backoff begins
	outcome   Outcome
	duplicate bool
	transient bool
}

func (t *task[D]) callHandler() (err error) {
	ctx := t.handlerCtx
	if revocation := t.revocation(); revocation != nil {
		revocable := &revocableContext{parent: ctx, revocation: revocation}
		defer func() { t.run.revoked = revocable.endRun() }()
		ctx = revocable
	}
	if t.r.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, t.r.Timeout)
		defer cancel()
	}
	t.startRun()
	defer t.endRun()
	defer t.recover("the handler", &err)
	return t.r.Handle(ctx, t.d)
}

// classify records what err asks for. If one of its methods panics, as those of a nil pointer may,
// the panic takes its place.
func (t *task[D]) classify(err error) {
	t.run.runResult = runResult{err: err}
	defer t.recover("the handler's error", &t.run.err)
	t.run.outcome = outcomeOf(err)
	if err != nil {
		t.run.duplicate, t.run.transient = errors.Is(err, ErrDuplicate), IsTransient(err)
	}
}

func (t *task[D]) startRun() {
	t.run.started = t.claim.checked // a moment ago; the clock is the greatest cost of a message
	t.extension.runs(t.run.started.UnixNano())
	t.r.monitor().startRun(&t.activity, t.run.started)
}

func (t *task[D]) endRun() {
	t.run.took = time.Since(t.run.started)
	t.run.ended = t.run.started.Add(t.run.took)
	t.extension.runs(0)
	t.r.monitor().enter(&t.activity, phaseSettling)
}

// revocation returns a context after whose end the handler must stop, or nil. As a rule the run
// of a lost delivery finishes, so that the redelivery is skipped. But when a deadline is missed,
// the group goes on elsewhere, and a late run would overwrite newer state.
func (t *task[D]) revocation() context.Context {
	if d, ok := Delivery(t.d).(RunLimiter); ok {
		return d.RunContext()
	}
	if t.extension != nil && t.schedule.ticket != nil {
		return t.extension.ctx
	}
	return nil
}
