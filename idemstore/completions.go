package idemstore

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/semaphore"
)

// maxPending bounds the memory and the goroutines that an outage of the store can take.
const maxPending = 10_000

// completionQueue counts the claims whose end the store doesn't have yet, and retries their
// completions and releases. [Guard] and [ClaimFirst] each have one.
type completionQueue struct {
	pending atomic.Int64
	calls   semaphore.Semaphore // bounds concurrent retries, so that new claims find a connection

	minBackoff, maxBackoff time.Duration
}

// add counts a claim as pending, and reports whether it is within maxPending. In either case the
// caller calls done.
func (q *completionQueue) add() (fits bool) { return q.pending.Add(1) <= maxPending }

func (q *completionQueue) done() { q.pending.Add(-1) }

// background calls retry in a goroutine, and counts a pending claim until it returns.
func (q *completionQueue) background(retry func()) {
	q.add()
	go func() {
		defer q.done()
		retry()
	}()
}

// retry repeats a call that has just failed until it succeeds. It gives up, and returns the error,
// at the first failure after ctx has ended.
func (q *completionQueue) retry(ctx context.Context, call func() error) error {
	for attempt := 1; ; attempt++ {
		time.Sleep(backoff.Exponential(attempt, q.minBackoff, q.maxBackoff))
		q.calls.Acquire(context.Background())
		err := call()
		q.calls.Release()
		if err == nil || ctx.Err() != nil {
			return err
		}
	}
}

// drain waits until no claim is pending.
func (q *completionQueue) drain(ctx context.Context) error {
	for attempt := 1; ; attempt++ {
		pending := q.pending.Load()
		if pending == 0 {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("idemstore: %d claims are not settled: %w", pending, context.Cause(ctx))
		}
		backoff.Sleep(ctx, backoff.Exponential(attempt, time.Millisecond, 100*time.Millisecond))
	}
}
