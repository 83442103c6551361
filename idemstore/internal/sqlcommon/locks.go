package sqlcommon

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/idem-go/idem/idemstore/internal/sqlerr"
	"github.com/idem-go/idem/internal/backoff"
)

// PostgresLimitLockWait bounds a migration's wait for a table, since the table's writers queue behind
// that wait. It is just above the default deadlock_timeout, after which an autovacuum gives way.
// It follows [PostgresMigrationLock], whose wait holds up no writer.
const PostgresLimitLockWait = `SET LOCAL lock_timeout = '1100ms'`

const deadlockDetected = "40P01"

// ErrLocked is wrapped by the error of a migration that [RetryLocked] has given up on.
var ErrLocked = errors.New("another session holds a lock on the table, such as a long transaction, a migration or the build of an index")

// IsLocked reports whether a statement of a migration has given up on another session's lock. It
// leaves SQLite to [RetryBusy].
func IsLocked(err error) bool {
	return sqlerr.IsLockTimeout(err) && !sqlerr.IsBusy(err) || SQLState(err) == deadlockDetected
}

// RetryLocked repeats a step of a migration while it finds a table locked, until the timeout or a later
// deadline of ctx. The pauses let the table's writers catch up.
func RetryLocked(ctx context.Context, timeout Timeout, step func(context.Context) error) error {
	end := time.Now().Add(time.Duration(timeout.OrDeadline(ctx)))
	err := step(ctx)
	for attempt := 1; IsLocked(err); attempt++ {
		locked := fmt.Errorf("%w: %w", ErrLocked, err)
		if time.Now().After(end) {
			return locked
		}
		if backoff.Sleep(ctx, backoff.Exponential(attempt, time.Second, 2*time.Second)) {
			err = step(ctx)
		}
		if err != nil && ctx.Err() != nil {
			return fmt.Errorf("%w: %w", ctx.Err(), locked)
		}
	}
	return err
}
