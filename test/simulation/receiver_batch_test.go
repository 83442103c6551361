package simulation

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/idem-go/idem"
)

// batchedRun is the part of a run that only Batch has. There a run is a call of the Receiver's Handle,
// during which the user's handler may get the message several times, or not at all.
type batchedRun struct {
	step     *step  // drawn at the first call, so that a split finds the same poison
	own      result // what a call has made the message's own result; empty until then
	excused  bool   // that call may have been ended by another message's context, or its overtime cut
	timedOut bool   // its latest call
	inCall   bool
}

func (s *settings) drawBatches(d dice) {
	if s.Quarantine || !d.percent(25) {
		return
	}
	s.Batch = idem.BatchOptions{Size: oneOf(d, 2, 4, 8), Concurrency: oneOf(d, 1, 2)}
	s.BatchErrors = d.percent(50)
	s.Workers = oneOf(d, 4, 8)
	if s.Guard == memoryGuard {
		s.Lease = 24 * time.Hour // a run includes its wait, and the calls of a split
	}
}

// newBatch returns the Receiver's Handle.
func (p *process) newBatch() func(context.Context, adaptedDelivery) error {
	handle := idem.Batch(p.handleBatch, p.Batch)
	return func(ctx context.Context, adapted adaptedDelivery) (err error) {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.dead {
			return nil
		}
		r := p.beginRun(adapted.model())
		p.unlocked(func() { err = handle(ctx, adapted) })
		if !p.dead {
			p.endRun(r, r.checkBatchResult(err))
		}
		return err
	}
}

// handleBatch is the user's handler. A call that fails as a whole has no effect.
func (p *process) handleBatch(ctx context.Context, batch []adaptedDelivery) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dead {
		return nil
	}
	runs, began := p.beginCall(batch), p.now()
	defer func() {
		for _, r := range runs {
			r.inCall = false
		}
	}()
	interrupted := p.workOn(ctx, runs) != nil || p.dead
	earliestEnd := checkBatchContext(ctx, runs, began)
	results := make([]result, len(runs))
	for i, r := range runs {
		r.timedOut = errors.Is(ctx.Err(), context.DeadlineExceeded)
		if results[i] = r.step.result; interrupted {
			results[i] = fails
		}
	}
	if i := p.failsWholeBatch(results); i >= 0 {
		p.note("the batch fails for %v", runs[i].delivery)
		return results[i].signal()
	}
	for i, r := range runs {
		r.own = r.delivery.takeEffect(results[i]) // which takes time if it calls the broker
	}
	if r := runs[0]; len(runs) == 1 {
		r.excused = began > r.start && p.reached(r.delivery.overtimeCutAt(r.start))
		return r.own.signal()
	}
	errs := make(idem.BatchErrors, len(runs))
	for i, r := range runs {
		errs[i], r.excused = r.own.signal(), p.reached(earliestEnd)
	}
	return errs
}

func (p *process) beginCall(batch []adaptedDelivery) (runs []*run) {
	var deliveries []*delivery
	for _, adapted := range batch {
		d := adapted.model()
		deliveries, runs = append(deliveries, d), append(runs, d.runs[len(d.runs)-1])
	}
	p.note("%v are a batch", deliveries)
	for _, r := range runs {
		r.checkMayJoin(len(runs))
		if r.inCall = true; r.step == nil {
			s := p.cluster.nextStep(r.delivery.job)
			if r.step = &s; s.fault != nil {
				p.cluster.inject(s.faultAfter, p.replica, *s.fault)
			}
		}
	}
	return runs
}

// workOn takes as long as the slowest message, and heeds ctx if all of them do.
func (p *process) workOn(ctx context.Context, runs []*run) error {
	var whole step
	for _, r := range runs {
		whole.takes, whole.ignoresContext = max(whole.takes, r.step.takes), whole.ignoresContext || r.step.ignoresContext
	}
	return p.work(ctx, whole)
}

// failsWholeBatch returns the index of a result that becomes the error of the call, or -1.
func (p *process) failsWholeBatch(results []result) int {
	if len(results) == 1 {
		return -1
	}
	return slices.IndexFunc(results, func(res result) bool {
		if p.BatchErrors {
			return res == panics || res == exitsGoroutine
		}
		return res != succeeds && res != requeuesItself && res != rejectsItself
	})
}
