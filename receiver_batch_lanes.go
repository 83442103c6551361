package idem

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/batch"
	"github.com/idem-go/idem/internal/semaphore"
)

const (
	batchLinger     = 50 * time.Millisecond
	batchRefill     = 2 * time.Millisecond
	firstBatchPause = 5 * time.Millisecond
	maxBatchPause   = time.Second

	// So many failures in a row don't shrink the batches of retries. Any call may fail by chance, and in
	// an outage more calls would only prolong it.
	chanceFailures = 2
	outageFailures = 8

	// New messages don't pause up to this freshDeficit, which a few down messages can cause by chance.
	chanceDeficit = 4
)

// batchLanes decides when the messages of a [Batch] are called, and with which others. New messages
// and retries each have a lane, with Concurrency calls. So messages whose dependency is down, however
// many pile up, neither fail the batches of new messages nor make them wait.
type batchLanes[D Delivery] struct {
	size           int
	call           func([]*member[D]) (results []error)
	fresh, retries *batch.Queue[*member[D]]
	aloneCalls     semaphore.Semaphore // retries that run alone may hang, so they leave a call to the others, if there are several

	failures      atomic.Int64 // of both lanes' batches in an outage, since a message last succeeded
	retryFailures atomic.Int64 // batches of retries that have failed in a row, outside an outage
	retrySize     atomic.Int64 // the most messages in the next batch of retries

	// freshDeficit is by how many the failed batches of new messages outnumber those that have succeeded
	// since, up to outageFailures. One success can't end an outage, since a quota lets some calls through.
	freshDeficit atomic.Int64
	outageBegan  atomic.Pointer[time.Time] // stored before freshDeficit rises from 0
}

func newBatchLanes[D Delivery](size, concurrency int, call func([]*member[D]) []error) *batchLanes[D] {
	l := &batchLanes[D]{size: size, call: call, aloneCalls: make(semaphore.Semaphore, max(1, concurrency-1))}
	l.retrySize.Store(int64(size))
	limits := batch.Limits{Size: size, InFlight: concurrency, Linger: batchLinger, Refill: batchRefill}
	l.fresh = batch.NewQueue(limits, l.runFresh)
	l.retries = batch.NewRetryQueue(limits, func() int { return int(l.retrySize.Load()) }, (*member[D]).runsAlone, l.runRetries)
	return l
}

// await queues the message, and returns its result. It returns only when no call has the message,
// since that frees its claim and its group.
func (l *batchLanes[D]) await(m *member[D]) error {
	if m.runsAlone() {
		if !l.aloneCalls.Acquire(m.ctx) {
			return errNoCall
		}
		defer l.aloneCalls.Release()
	}
	lane := l.fresh
	if m.batching != asNew {
		lane = l.retries
	}
	withdraw := lane.Add(m)
	select {
	case err := <-m.result:
		return err
	case <-m.ctx.Done():
	}
	if withdraw() {
		return errNoCall
	}
	return <-m.result
}

// inOutage asks only the new messages, since retries also keep failing while just a few messages are down.
func (l *batchLanes[D]) inOutage() bool { return l.freshDeficit.Load() > 0 }

// runFresh gives the batches of retries longer to fill in an outage. Otherwise small batches in both
// lanes could use up a quota, and its refusals would keep them small. New messages must not wait longer
// themselves, since a larger batch is more likely to have one that is down. For the same reason they
// don't pause after a few failures, however many retries have failed meanwhile.
func (l *batchLanes[D]) runFresh(members []*member[D]) {
	switch succeeded, down := summarize(l.call(members)); {
	case succeeded:
		l.failures.Store(0)
		l.freshDeficit.Store(max(0, l.freshDeficit.Load()-1))
	case down:
		deficit := l.freshDeficit.Load() + 1
		if deficit == 1 {
			now := time.Now()
			l.outageBegan.Store(&now)
		}
		l.freshDeficit.Store(min(deficit, outageFailures))
		if failures := l.failures.Add(1); deficit > chanceDeficit {
			l.pause(l.fresh, failures)
		}
	}
	if l.inOutage() {
		l.retries.SetLinger(maxBatchPause)
	} else {
		l.retries.SetLinger(batchLinger)
	}
}

// runRetries adapts the size of their batches. Among messages that are down, each retry soon runs alone,
// so that a healthy one gets through. After an outage the batches are full again within a few calls.
func (l *batchLanes[D]) runRetries(members []*member[D]) {
	n, wasAlone := int64(len(members)), members[0].runsAlone()
	succeeded, down := summarize(l.call(members))
	shrink := false
	switch {
	case succeeded:
		l.failures.Store(0)
	case down && l.inOutage():
		failures := l.failures.Add(1)
		l.pause(l.retries, failures)
		shrink = failures > outageFailures
	case down && !wasAlone:
		shrink = l.retryFailures.Add(1) > chanceFailures
	}
	switch {
	case wasAlone:
	case succeeded:
		l.retryFailures.Store(0)
		l.retrySize.Store(min(max(l.retrySize.Load(), 2*n), int64(l.size)))
	case shrink:
		l.retrySize.Store(max(1, n/2))
	}
}

// pause follows a batch that has failed in an outage. Such calls fail quickly, and without a pause they
// would follow each other too fast to fill. A pause is at most about as long as the outage has lasted, since
// concurrent calls fail many times even in a short one.
func (l *batchLanes[D]) pause(lane *batch.Queue[*member[D]], failures int64) {
	if failures > 1 {
		longest := min(time.Since(*l.outageBegan.Load()), maxBatchPause)
		lane.Pause(backoff.Exponential(int(failures), firstBatchPause, longest))
	}
}

// summarize reports whether any message of a batch has succeeded, and whether any has a Transient error.
func summarize(results []error) (succeeded, down bool) {
	return slices.ContainsFunc(results, isSuccess), slices.ContainsFunc(results, IsTransient)
}

// isSuccess is false for a duplicate, which says nothing about the handler's dependencies.
func isSuccess(result error) bool {
	outcome := outcomeOf(result)
	return outcome == Postpone || outcome == Ack && !isDuplicate(result)
}
