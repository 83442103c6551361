package idemstore

import (
	"fmt"
	"log/slog"
	"time"

	"github.com/idem-go/idem"
)

const (
	defaultQuarantineLease  = 10 * time.Second
	maxQuarantineLease      = time.Hour // far below markLifetime
	defaultQuarantineMaxRun = 5 * time.Minute
)

// QuarantineOption configures a [Quarantine].
type QuarantineOption func(*quarantineOptions)

type quarantineOptions struct {
	lease, maxRun time.Duration
	lock          *QuarantineLock
	logger        *slog.Logger
}

// WithQuarantineLease sets after how long without a renewal a mark counts as left behind. So after
// a crash, the messages that were running wait for that long. All replicas need the same value.
// The default is 10 seconds.
func WithQuarantineLease(d time.Duration) QuarantineOption {
	return func(o *quarantineOptions) { o.lease = d }
}

// WithQuarantineMaxRun sets for how long a run has its mark and can keep other messages waiting.
// After that it goes on unwatched, so that a handler that hangs doesn't stop the consumer. The
// default is 5 minutes.
func WithQuarantineMaxRun(d time.Duration) QuarantineOption {
	return func(o *quarantineOptions) { o.maxRun = d }
}

// WithQuarantineLock sets the lock by which a suspect runs alone. If a process has several
// Quarantines, give them the same lock, or one queue's suspect can be blamed for a crash that
// another queue's message caused. By default each Quarantine has a lock of its own.
func WithQuarantineLock(l *QuarantineLock) QuarantineOption {
	return func(o *quarantineOptions) { o.lock = l }
}

// WithQuarantineLogger sets the logger for warnings and errors. The default is slog.Default().
func WithQuarantineLogger(l *slog.Logger) QuarantineOption {
	return func(o *quarantineOptions) { o.logger = l }
}

func (q *quarantine[D]) validate() error {
	invalid := func(what, problem string) error {
		return fmt.Errorf("%w: the %s of quarantine %q is %s", idem.ErrInvalidOption, what, q.consumer, problem)
	}
	switch o := q.options; {
	case q.marks.store == nil:
		return invalid("store", "nil")
	case q.handle == nil:
		return invalid("handler", "nil")
	case o.lock == nil:
		return invalid("lock", "nil")
	case o.lease < minLease || o.lease > maxQuarantineLease:
		return invalid("lease", fmt.Sprintf("%v, but must be from %v to %v", o.lease, minLease, maxQuarantineLease))
	case o.maxRun <= 0:
		return invalid("longest run", fmt.Sprintf("%v, but must be greater than 0", o.maxRun))
	}
	return nil
}
