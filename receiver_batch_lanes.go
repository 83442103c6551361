package idem

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/batch"
	"github.com/idem-go/idem/internal/semaphore"
)

const (
	batchLinger   = 50 * time.Millisecond
	batchRefill   = 2 * time.Millisecond
	maxBatchPause = time.Second

	// Above chanceDeficit there is an outage. A few messages that are down can cause that much by chance.
	chanceDeficit = 6
	maxDeficit    = 12
)

// batchLanes decides when the messages of a [Batch] are called, and with which others. New messages
// and retries each have a lane, with Concurrency calls. So messages whose dependency is down, however
// many pile up, neither fail the batches of new messages nor make them wait.
type batchLanes[D Delivery] struct {
	size           int
	call           func([]*member[D]) (results []error)
	fresh, retries *batch.Queue[*member[D]]
	aloneCalls     semaphore.Semaphore // retries that run alone may hang, so they leave a call to the others, if there are several

	mu        sync.Mutex
	retrySize atomic.Int64 // the most messages in a batch of retries; their queue reads it without mu
	failing   time.Time    // of the first failed call since a message last succeeded, or zero

	// deficit is by how many the failed batches of new messages outnumber those that have succeeded since.
	// Retries don't count, since they also keep failing while just a few messages are down.
	deficit int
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

// runFresh lets the batches of retries fill in an outage. Otherwise small batches in both lanes could
// use up a quota, and its refusals would keep them small. One success doesn't end an outage, since a
// quota lets some calls through.
func (l *batchLanes[D]) runFresh(members []*member[D]) {
	succeeded, down := summarize(l.call(members))
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case succeeded:
		l.failing = time.Time{}
		if l.deficit = max(0, l.deficit-1); l.deficit <= chanceDeficit {
			l.retries.SetLinger(batchLinger)
		}
	case down:
		pause := l.noteFailureLocked()
		if l.deficit = min(l.deficit+1, maxDeficit); l.deficit > chanceDeficit {
			l.retrySize.Store(int64(l.size))
			l.retries.SetLinger(maxBatchPause)
			l.fresh.Pause(pause)
		}
	}
}

// runRetries adapts the size of their batches. Among messages that are down, they shrink until a healthy
// one gets through. They shrink more slowly than they grow, so a quota that refuses some leaves them large.
func (l *batchLanes[D]) runRetries(members []*member[D]) {
	n, wasAlone := len(members), members[0].runsAlone()
	succeeded, down := summarize(l.call(members))
	l.mu.Lock()
	defer l.mu.Unlock()
	size := int(l.retrySize.Load())
	switch {
	case succeeded:
		l.failing = time.Time{}
		size = min(max(size, 2*n), l.size)
	case down:
		if pause := l.noteFailureLocked(); l.deficit > 0 {
			l.retries.Pause(pause)
		}
		size = max(1, size*4/5)
	}
	if !wasAlone {
		l.retrySize.Store(int64(size))
	}
}

// noteFailureLocked returns the pause after a failed call, which is about as long as all calls have failed.
// Such calls fail quickly, and without a pause they would follow each other too fast to fill.
func (l *batchLanes[D]) noteFailureLocked() time.Duration {
	if l.failing.IsZero() {
		l.failing = time.Now()
		return 0
	}
	return backoff.Exponential(1, time.Since(l.failing), maxBatchPause)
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
