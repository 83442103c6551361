package simulation

import (
	"context"
	"slices"

	"github.com/idem-go/idem"
)

// checkMayJoin is for a run whose message is passed to the handler in a batch of that size.
func (r *run) checkMayJoin(size int) {
	switch d := r.delivery; {
	case r.end != never, r.inCall, r.own != "":
		d.fail(runIsAllowed, "%v has its result, or is in another call", d)
	case d.past(d.lostAt), d.settled != idem.Unsettled:
		d.fail(runIsAllowed, "%v is lost or settled", d)
	case size > d.Batch.Size:
		d.fail(limitsHold, "a batch has %d messages", size)
	case size > 1 && d.mustRunAlone():
		d.fail(limitsHold, "the retry of %v isn't alone", d)
	case d.Timeout > 0 && d.past(r.start+d.Timeout):
		d.fail(contextEnds, "%v has waited for longer than its Timeout", d)
	}
}

// mustRunAlone reports whether the latest earlier run that had a call met a timeout, or a failure
// that wasn't Transient.
func (d *delivery) mustRunAlone() bool {
	for _, r := range slices.Backward(d.runs[:len(d.runs)-1]) {
		if r.step != nil {
			return r.timedOut || r.result != failsTransiently
		}
	}
	return false
}

// checkBatchContext checks that a call that began at the given moment has the whole Timeout, unless
// one of its runs is cancelled. It returns when ctx may end.
func checkBatchContext(ctx context.Context, runs []*run, began moment) moment {
	first, earliest, due := never, never, never
	for _, r := range runs {
		first = min(first, r.start)
	}
	for _, r := range runs {
		e, d := r.delivery.contextBounds(first, began-first)
		earliest, due = min(earliest, e), min(due, d)
	}
	runs[0].delivery.checkContextBounds(ctx, earliest, due)
	return earliest
}

// checkBatchResult returns the result of r, for which Batch has returned err. A message has either
// its own result, or a Transient error.
func (r *run) checkBatchResult(err error) result {
	d, transient := r.delivery, idem.IsTransient(err)
	switch {
	case r.inCall:
		d.fail(runIsAllowed, "the run of %v ends during its call", d)
	case r.own == "" && !transient:
		d.fail(rejectionEarned, "%v has no result of its own, but returns %v", d, err)
	case r.own == "", r.excused && transient && r.own.isExcusable():
		return failsTransiently
	case r.own == acksItself: // that decides, whatever the error is
	case transient != (r.own == failsTransiently), (err == nil) != r.own.returnsNil():
		d.fail(resultHeeded, "%v %s, but returns %v", d, r.own, err)
	case r.own == exitsGoroutine: // which isn't the Receiver's
		return fails
	}
	return r.own
}

func (r result) isExcusable() bool { return r.isFailure() || r == asksRequeue || r == asksReject }

func (r result) returnsNil() bool { return r == succeeds || r == requeuesItself || r == rejectsItself }
