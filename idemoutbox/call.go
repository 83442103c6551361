package idemoutbox

import (
	"context"
	"fmt"
	"time"

	"github.com/idem-go/idem/internal/backoff"
)

const (
	// storeTimeout ends a call on a connection that has gone silent. When the call is repeated it
	// has longStoreTimeout, in case the database is merely slow.
	storeTimeout     = 10 * time.Second
	longStoreTimeout = 30 * time.Second
	// abandonAfter is how long a Publisher has to return its results once its context has ended.
	// Going on without them is safe: whatever the call still sends was next in line for its key.
	abandonAfter = time.Second
)

// callUntil returns the results of call, or an error if that panics or ctx ends first. An
// abandoned call keeps running, so it must not write to its caller's variables.
func callUntil[T any](ctx context.Context, r *relayRun, name string, call func() (T, error)) (T, error) {
	var value, zero T
	var err error
	returned := make(chan error, 1)
	go func() { returned <- r.catchPanic(ctx, name, func() { value, err = call() }) }()
	select {
	case panicErr := <-returned:
		if panicErr != nil {
			return zero, panicErr
		}
		return value, err
	case <-ctx.Done():
		return zero, fmt.Errorf("idemoutbox: %s did not return in time", name)
	}
}

// callPublisher returns an error if the Publisher breaks its contract.
func (r *relayRun) callPublisher(ctx context.Context, msgs []Message) ([]error, error) {
	if len(msgs) == 0 {
		return nil, nil
	}
	graceCtx, cancelGrace := withGrace(ctx, publishGrace)
	defer cancelGrace()
	publishCtx, cancelPublish := context.WithTimeout(graceCtx, r.Timeout)
	defer cancelPublish()
	waitCtx, cancelWait := withGrace(publishCtx, abandonAfter)
	defer cancelWait()

	return callUntil(waitCtx, r, "Publish", func() ([]error, error) {
		results := r.Publisher.Publish(publishCtx, msgs)
		if len(results) != len(msgs) {
			return nil, fmt.Errorf("idemoutbox: Publish returned %d results for %d messages", len(results), len(msgs))
		}
		return results, nil
	})
}

// callStore gives call a deadline, abandons it there, and logs its failure.
func callStore[T any](ctx context.Context, r *relayRun, timeout time.Duration, call func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	value, err := callUntil(ctx, r, "Store", func() (T, error) { return call(ctx) })
	if err != nil {
		r.logStoreError(ctx, err)
	}
	return value, err
}

// retryStore repeats call until it succeeds, or returns the zero T once ctx has ended. The first
// call is made in any case, and only graceCtx interrupts one that is under way.
func retryStore[T any](ctx, graceCtx context.Context, r *relayRun, call func(context.Context) (T, error)) (zero T) {
	var failures failureStreak
	timeout := storeTimeout
	for attempt := 1; ; attempt++ {
		start := time.Now()
		value, err := callStore(graceCtx, r, timeout, call)
		if err == nil {
			return value
		}
		if failures.extend(start) {
			r.stall("Store")
		}
		if !backoff.Sleep(ctx, storeBackoff(attempt)) {
			return zero
		}
		timeout = longStoreTimeout
	}
}

func storeBackoff(attempt int) time.Duration {
	return backoff.Exponential(attempt, 50*time.Millisecond, 2*time.Second)
}

// withGrace returns a context that ends grace after ctx does.
func withGrace(ctx context.Context, grace time.Duration) (context.Context, context.CancelFunc) {
	graceCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		backoff.Sleep(graceCtx, grace)
		cancel()
	})
	return graceCtx, func() {
		stop()
		cancel()
	}
}
