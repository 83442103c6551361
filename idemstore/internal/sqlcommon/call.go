package sqlcommon

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/idem-go/idem"
)

// Timeout bounds one call of the database, with its wait for a connection.
type Timeout time.Duration

// DefaultTimeout is that of a store without WithCallTimeout.
const DefaultTimeout = Timeout(30 * time.Second)

// abandonAfter is how long a call has to return after its context has ended.
const abandonAfter = 250 * time.Millisecond

var (
	// ErrNoResponse is wrapped by the error of a call that has outlasted its Timeout.
	ErrNoResponse = errors.New("no free connection, or no response from the database")
	// ErrAbandoned is wrapped by the error of a call that is still running.
	ErrAbandoned = errors.New("the call was abandoned")
)

// Do makes a call that heeds its context, as those of pgx do.
func (t Timeout) Do(ctx context.Context, call func(context.Context) error) error {
	if t <= 0 {
		return fmt.Errorf("%w: the call timeout is %v, but must be greater than 0", idem.ErrInvalidOption, time.Duration(t))
	}
	limited, cancel := context.WithTimeout(ctx, time.Duration(t))
	defer cancel()
	err := call(limited)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		return fmt.Errorf("%w within %v: %w", ErrNoResponse, time.Duration(t), err)
	}
	return err
}

// OrDeadline returns the time until the deadline of ctx if that is longer. It is for migrations, whose
// callers know best how long they may take.
func (t Timeout) OrDeadline(ctx context.Context) Timeout {
	if deadline, ok := ctx.Deadline(); ok && t > 0 {
		return max(t, Timeout(time.Until(deadline)))
	}
	return t
}

// Call is [Timeout.Do] for a call that may ignore its context: see [Await].
func Call[T any](ctx context.Context, timeout Timeout, call func(context.Context) (T, error)) (value T, err error) {
	err = timeout.Do(ctx, func(ctx context.Context) (err error) {
		value, err = Await(ctx, func() (T, error) { return call(ctx) })
		return err
	})
	return value, err
}

// Await makes a call, and abandons it soon after ctx has ended. On a silent connection, lib/pq
// ignores contexts, and so do Commit and Rollback of the MySQL driver.
//
// An abandoned call goes on, and keeps its connection until the driver gives up. So call must
// return its results, and write to nothing that its caller reads.
func Await[T any](ctx context.Context, call func() (T, error)) (T, error) {
	done := Go(call)
	select {
	case result := <-done:
		return result.Get()
	case <-ctx.Done():
	}
	select {
	case result := <-done:
		return result.Get()
	case <-time.After(abandonAfter):
	}
	go func() {
		if result := <-done; result.panicked != nil {
			Warn(context.Background(), nil, "idemstore: an abandoned call of the database panicked", "panic", result.panicked)
		}
	}()
	var zero T
	return zero, fmt.Errorf("%w: %w", ErrAbandoned, ctx.Err())
}

// Result is how a call in another goroutine has ended.
type Result[T any] struct {
	value    T
	err      error
	panicked any
}

// Get returns what the call returned, or panics as it did.
func (r Result[T]) Get() (T, error) {
	if r.panicked != nil {
		panic(r.panicked)
	}
	return r.value, r.err
}

var errGoexit = errors.New("the call ended its goroutine")

// Go makes a call in a goroutine of its own.
func Go[T any](call func() (T, error)) <-chan Result[T] {
	done := make(chan Result[T], 1)
	go func() {
		result := Result[T]{err: errGoexit}
		defer func() {
			result.panicked = recover()
			done <- result
		}()
		result.value, result.err = call()
	}()
	return done
}
