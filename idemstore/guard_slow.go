package idemstore

import (
	"context"
	"fmt"
	"time"
)

// errStillRunning is the result of an attempt whose call goes on in the background.
var errStillRunning = fmt.Errorf("idemstore: a completion has no response yet: %w", context.DeadlineExceeded)

// slowCall lets a completion take as long as its claim is sure to last, while each attempt at it
// keeps the guard's short timeout. So a slow store gets it, and a store that hangs is noticed as early
// as by a claim. One goroutine uses it at a time.
type slowCall struct {
	limit  time.Duration
	result chan error // of the call in the background; nil if there is none

	// trusted is set while the call runs and the store is only slow. In an outage the call may be
	// lost, so it is repeated without waiting for its limit.
	trusted bool
}

// await starts call in the background, unless it is running there, and waits for it until ctx ends.
func (s *slowCall) await(ctx context.Context, call storeCall) error {
	if s.result == nil {
		result := make(chan error, 1)
		s.result = result
		go func() { result <- callDetached(ctx, s.limit, call) }()
	}
	select {
	case err := <-s.result:
		s.result = nil
		return err
	case <-ctx.Done():
		return errStillRunning
	}
}

// hasSucceeded reports whether the call has succeeded in the background. s may be nil.
func (s *slowCall) hasSucceeded() bool {
	if s == nil || len(s.result) == 0 {
		return false
	}
	err := <-s.result
	s.result <- err // await reports a failure, or the store would count as slow forever
	return err == nil
}
