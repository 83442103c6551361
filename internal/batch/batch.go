// Package batch lets calls that arrive together share one request to a server.
//
// Modules that are upgraded separately use it, so its signatures must stay compatible.
package batch

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"
)

// ErrNotSent is wrapped, beside the context's error, when a caller's context ended before its
// item was in a request. After any other error the server may have seen the item.
var ErrNotSent = errors.New("not sent")

// Result is what became of one item of a request.
type Result[Out any] struct {
	Value Out
	Err   error
}

// SendFunc makes one request. It returns a result for each item, in their order, or an error
// for all of them.
//
// ctx has the values of the first caller and the latest deadline of all callers, if each has
// one. It is cancelled when no caller waits any longer.
type SendFunc[In, Out any] func(ctx context.Context, items []In) ([]Result[Out], error)

// Limits bound the requests of a [Batcher].
type Limits struct {
	// Size is the most items in a request. Below 1 it is 1.
	Size int

	// InFlight is the most requests at a time. Below 1 it is 1.
	InFlight int

	// Linger is how long items may wait for their request to fill while another is in flight.
	// With 0 they wait only while InFlight is reached.
	Linger time.Duration

	// Refill is how long a partial request waits after one of InFlight running requests has ended. The
	// callers of the ended request may call again, and so fill the partial one.
	Refill time.Duration
}

// Batcher combines concurrent calls of [Batcher.Do], oldest first. A call that finds it idle is
// sent at once. An idle Batcher has no goroutine, so there is nothing to close.
type Batcher[In, Out any] struct {
	limits Limits
	send   SendFunc[In, Out]
	size   func(queue []*call[In, Out]) int // of the next request if it is full; called under mu

	mu          sync.Mutex
	queue       []*call[In, Out]
	inFlight    int
	collecting  bool        // a request counts as in flight, but has not taken its calls yet
	linger      *time.Timer // nil until it is first needed
	pausedUntil time.Time
	refillUntil time.Time
}

// call is one call of Do.
type call[In, Out any] struct {
	ctx      context.Context
	item     In
	queuedAt time.Time
	request  *request    // nil while the call is queued; guarded by Batcher.mu
	result   Result[Out] // set before done is closed
	done     chan struct{}
}

// request is what the calls of one request share.
type request struct {
	waiting int // callers; guarded by Batcher.mu
	cancel  context.CancelFunc
}

// New returns a Batcher that makes its requests with send. A panic of send, which may run hooks
// of a user's client, becomes the error of its calls.
func New[In, Out any](limits Limits, send SendFunc[In, Out]) *Batcher[In, Out] {
	limits.Size = max(1, limits.Size)
	limits.InFlight = max(1, limits.InFlight)
	return &Batcher[In, Out]{limits: limits, send: send, size: func([]*call[In, Out]) int { return limits.Size }}
}

// Do sends item and returns its result. It returns as soon as ctx ends; a request that has the
// item then goes on for its other callers.
func (b *Batcher[In, Out]) Do(ctx context.Context, item In) (Out, error) {
	var zero Out
	if ctx.Err() != nil {
		return zero, notSent(ctx)
	}
	c := b.enqueue(ctx, item)
	select {
	case <-c.done:
	case <-ctx.Done():
	}
	select {
	case <-c.done: // a result is worth more than the context's error
		return c.result.Value, c.result.Err
	default:
	}
	if b.abandon(c) {
		return zero, notSent(ctx)
	}
	return zero, ctx.Err()
}

func (b *Batcher[In, Out]) enqueue(ctx context.Context, item In) *call[In, Out] {
	c := &call[In, Out]{ctx: ctx, item: item, queuedAt: time.Now(), done: make(chan struct{})}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.queue = append(b.queue, c)
	b.dispatchLocked()
	return c
}

func notSent(ctx context.Context) error { return fmt.Errorf("%w: %w", ErrNotSent, ctx.Err()) }

// abandon lets go of a call whose context has ended, and reports whether it was still queued.
func (b *Batcher[In, Out]) abandon(c *call[In, Out]) (queued bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c.request == nil {
		i := slices.Index(b.queue, c)
		b.queue = slices.Delete(b.queue, i, i+1)
		return true
	}
	c.request.waiting--
	if c.request.waiting == 0 {
		c.request.cancel()
	}
	return false
}

// dispatchLocked starts a request if one is due.
func (b *Batcher[In, Out]) dispatchLocked() {
	if len(b.queue) == 0 || b.collecting || b.inFlight == b.limits.InFlight {
		return
	}
	if !b.pausedUntil.IsZero() && time.Now().Before(b.pausedUntil) {
		b.dispatchAfterLocked(time.Until(b.pausedUntil))
		return
	}
	if b.inFlight > 0 && len(b.queue) < b.size(b.queue) {
		if wait := max(b.limits.Linger-time.Since(b.queue[0].queuedAt), time.Until(b.refillUntil)); wait > 0 {
			b.dispatchAfterLocked(wait)
			return
		}
	}
	b.collecting = true
	b.inFlight++
	go b.run()
}

func (b *Batcher[In, Out]) dispatchAfterLocked(wait time.Duration) {
	if b.linger != nil {
		b.linger.Reset(wait)
		return
	}
	b.linger = time.AfterFunc(wait, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.dispatchLocked()
	})
}

// run makes one request and hands out its results.
func (b *Batcher[In, Out]) run() {
	runtime.Gosched() // goroutines that are ready now can add their calls
	ctx, calls := b.collect()
	var (
		results []Result[Out]
		err     error
	)
	if len(calls) > 0 { // otherwise all were abandoned meanwhile
		results, err = b.sendCalls(ctx, calls)
		calls[0].request.cancel()
	}

	// This comes before the results, so that a caller's next call finds the Batcher idle.
	b.mu.Lock()
	if b.inFlight == b.limits.InFlight {
		b.refillUntil = time.Now().Add(b.limits.Refill)
	}
	b.inFlight--
	b.dispatchLocked()
	b.mu.Unlock()

	for i, c := range calls {
		if err != nil {
			c.result.Err = err
		} else {
			c.result = results[i]
		}
		close(c.done)
	}
}

// collect moves the oldest calls into a request, and returns them with its context.
func (b *Batcher[In, Out]) collect() (context.Context, []*call[In, Out]) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.collecting = false
	if len(b.queue) == 0 {
		return nil, nil
	}
	n := min(len(b.queue), b.size(b.queue))
	calls := slices.Clone(b.queue[:n])
	b.queue = slices.Delete(b.queue, 0, n)
	ctx, cancel := requestContext(calls)
	r := &request{waiting: n, cancel: cancel}
	for _, c := range calls {
		c.request = r
	}
	b.dispatchLocked()
	return ctx, calls
}

// requestContext returns a context that outlasts those of the calls. Cancelling it would not be
// enough: some clients heed only a deadline.
func requestContext[In, Out any](calls []*call[In, Out]) (context.Context, context.CancelFunc) {
	detached := context.WithoutCancel(calls[0].ctx)
	var latest time.Time
	for _, c := range calls {
		deadline, ok := c.ctx.Deadline()
		if !ok {
			return context.WithCancel(detached)
		}
		if deadline.After(latest) {
			latest = deadline
		}
	}
	return context.WithDeadline(detached, latest)
}

func (b *Batcher[In, Out]) sendCalls(ctx context.Context, calls []*call[In, Out]) (results []Result[Out], err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic in a request: %v", p)
		}
	}()
	items := make([]In, len(calls))
	for i, c := range calls {
		items[i] = c.item
	}
	results, err = b.send(ctx, items)
	if err == nil && len(results) != len(calls) {
		err = fmt.Errorf("a request of %d items has %d results", len(calls), len(results))
	}
	return results, err
}
