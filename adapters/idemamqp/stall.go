package idemamqp

import (
	"errors"
	"sync"
	"time"
)

// stallTimeout is how long a connection may confirm nothing before it is replaced.
const stallTimeout = 5 * time.Second

var errStalled = errors.New("the broker confirms nothing, so the connection will be replaced")

// stall measures how long calls have waited for a connection in vain. That is the only sign of a node
// that is cut off from its cluster, since such a node keeps sending heartbeats.
type stall struct {
	mu      sync.Mutex
	began   time.Time // zero if there is no stall
	lastEnd time.Time
}

// end records a confirm, or a notice of an alarm, which explains the wait.
func (s *stall) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.began, s.lastEnd = time.Time{}, time.Now()
}

// extend records a call that has given up, and returns how long the stall has lasted. A stall spans
// calls, since each one's deadline may be shorter than stallTimeout.
func (s *stall) extend(callBegan time.Time) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if callBegan.Before(s.lastEnd) {
		return 0
	}
	if s.began.IsZero() || callBegan.Before(s.began) {
		s.began = callBegan
	}
	return time.Since(s.began)
}
