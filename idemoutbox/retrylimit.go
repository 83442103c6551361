package idemoutbox

// One timeout doesn't tell these two faults apart, and they need opposite cures:
//
//   - A slow Publisher never finishes a full batch, so it needs smaller ones. Splitting a batch at random
//     doesn't help in a backlog, which refills each half.
//   - A destination that hangs needs full batches, since only they soon find the good messages beside its own.
//
// So while a backlog's retries time out, small and full batches take turns. A slow Publisher succeeds with
// the small ones, which prolongs their turn until the backlog is gone.

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

const (
	// A turn lasts for this many timeouts.
	smallTurn = 6
	fullTurn  = 12

	// slowFailure is the time from which a failure counts as a timeout, since the Publisher's client may
	// have a shorter timeout than the relay.
	slowFailure = time.Second

	batchSizeHint = "whole batches fail slowly; if the broker is healthy, lower Relay.BatchSize"
)

// retryLimit bounds the messages in a batch of retries. The zero retryLimit allows full batches.
type retryLimit struct {
	mu       sync.Mutex
	limit    int           // 0 for full batches
	timeouts int           // since the small turn began
	stuck    bool          // the latest batch was part of a backlog, and has timed out without a confirmation
	success  time.Duration // how long the latest batch took, or 0 unless all its messages were confirmed
}

func (l *retryLimit) get() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.limit
}

func (l *retryLimit) isStuck() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.stuck
}

// reset forgets a backlog that is gone.
func (l *retryLimit) reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.limit, l.timeouts, l.stuck = 0, 0, false
}

// cut reduces a page to the limit. It keeps the newest of the records that have failed least often,
// whose retries are the likeliest to succeed.
func (l *retryLimit) cut(page []Record) []Record {
	limit := l.get()
	if limit == 0 || len(page) <= limit {
		return page
	}
	kept := slices.SortedFunc(slices.Values(page), func(a, b Record) int {
		return cmp.Or(cmp.Compare(a.Attempts, b.Attempts), cmp.Compare(b.Seq, a.Seq))
	})[:limit]
	slices.SortFunc(kept, func(a, b Record) int { return cmp.Compare(a.Seq, b.Seq) })
	return kept
}

// update sets the limit by how the publishing of b has ended.
func (l *retryLimit) update(b *batch) {
	r, took, confirmed := b.relay, time.Since(b.start), len(b.published) > 0
	succeeded := confirmed && len(b.failures) == 0 // perhaps just after the deadline
	inTime := succeeded || took < r.Timeout && (confirmed || took < slowFailure)

	l.mu.Lock()
	defer l.mu.Unlock()
	previous := l.success
	l.stuck, l.success = false, 0
	if succeeded {
		l.success = took
	}
	switch {
	case inTime:
		l.limit *= 2
		if l.limit >= r.BatchSize {
			l.limit = 0
		}
		// If twice the messages take much longer, the Publisher is slow, and the small turn should go on.
		// That takes back only one timeout, or occasional good retries beside a destination that hangs
		// could put off the full turn forever.
		if previous > 0 && l.success >= max(previous*3/2, r.Timeout/4) {
			l.timeouts = max(l.timeouts-1, 0)
		}
	case confirmed: // this Publisher makes progress even in a batch that times out
		l.limit = 0
	case !b.mayShrink: // without a backlog, the random split of scheduleRetries is enough
		l.limit = 0
	default:
		l.stuck = true
		l.limit = 0
		if l.timeouts < smallTurn {
			l.limit = max(len(b.records)/10, 1)
		}
		l.timeouts = (l.timeouts + 1) % (smallTurn + fullTurn)
	}
}
