package sqlcommon

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore/internal/sqlerr"
)

// SetupFault remembers that one of idem's own statements in the work lacked a table, a privilege or
// a column's default, or timed out. That is no fault of the message, whatever the work makes of the error.
type SetupFault struct{ err atomic.Pointer[error] }

// Note returns the error of such a statement, as idem.Transient if the set-up is the cause.
func (f *SetupFault) Note(err error) error {
	switch {
	case errors.Is(err, ErrNoResponse):
		err = fmt.Errorf("%w; %w", err, sqlerr.ErrBlocked)
	case err != nil && (isSchemaError(err) || lacksDefault(err)):
		err = idem.Transient(err)
	default:
		return err
	}
	f.err.Store(&err)
	return err
}

// lacksDefault reports whether the INSERT of an event was refused for a column that it leaves out. The body
// is the only value that may be NULL for one event and not for the next.
func lacksDefault(err error) bool {
	const mysqlNoDefault, notNullViolation = 1364, "23502"
	text := err.Error()
	isNull := SQLState(err) == notNullViolation || strings.Contains(text, "NOT NULL constraint failed") // SQLite
	return MySQLNumber(err) == mysqlNoDefault || isNull && strings.Contains(text, "idem_outbox") && !strings.Contains(text, "body")
}

// AddTo returns the error of the failed work, with the fault if the work has hidden it.
func (f *SetupFault) AddTo(workErr error) error {
	if fault := f.err.Load(); fault != nil && !errors.Is(workErr, *fault) {
		return fmt.Errorf("%w, after: %w", workErr, *fault)
	}
	return workErr
}
