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

	batchSizeHint = "whole batches time out; if the broker is healthy, lower Relay.BatchSize"
)

// retryLimit bounds the messages in a batch of retries. The zero retryLimit allows full batches.
type retryLimit struct {
	mu       sync.Mutex
	limit    int  // 0 for full batches
	timeouts int  // since the small turn began
	stuck    bool // the latest batch was part of a backlog, and has timed out without a confirmation
}

func (l *retryLimit) isStuck() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.stuck
}

func (l *retryLimit) get() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.limit
}

// cut reduces a page to the limit. It keeps the records that have failed least often, whose retries are
// the likeliest to succeed.
func (l *retryLimit) cut(page []Record) []Record {
	limit := l.get()
	if limit == 0 || len(page) <= limit {
		return page
	}
	kept := slices.SortedStableFunc(slices.Values(page), func(a, b Record) int { return cmp.Compare(a.Attempts, b.Attempts) })[:limit]
	slices.SortFunc(kept, func(a, b Record) int { return cmp.Compare(a.Seq, b.Seq) })
	return kept
}

// update sets the limit by how the publishing of b has ended.
func (l *retryLimit) update(b *batch) {
	r, took, confirmed := b.relay, time.Since(b.start), len(b.published)
	inTime := took < r.Timeout && (confirmed > 0 || took < slowFailure)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.stuck = false
	switch {
	case inTime:
		l.limit *= 2
		if l.limit >= r.BatchSize {
			l.limit = 0
		}
		// A slow success is the sign of a slow Publisher. It takes back only one timeout, or occasional
		// good retries beside a destination that hangs could put off the full turn forever.
		if confirmed > 1 && took >= r.Timeout/4 {
			l.timeouts = max(l.timeouts-1, 0)
		}
	case confirmed > 0: // this Publisher makes progress even in a batch that times out
		l.limit = 0
	case !b.moreDue: // without a backlog, the random split of scheduleRetries is enough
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
