package sqlcommon

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore/internal/sqlerr"
)

// SetupFault remembers that one of idem's own statements in the work lacked a table or a privilege,
// or timed out. That is no fault of the message, whatever the work makes of the error.
type SetupFault struct{ err atomic.Pointer[error] }

// Note returns the error of such a statement, as idem.Transient if the set-up is the cause.
func (f *SetupFault) Note(err error) error {
	switch {
	case errors.Is(err, ErrNoResponse):
		err = fmt.Errorf("%w; %w", err, sqlerr.ErrBlocked)
	case err != nil && isSchemaError(err):
		err = idem.Transient(err)
	default:
		return err
	}
	f.err.Store(&err)
	return err
}

// AddTo returns the error of the failed work, with the fault if the work has hidden it.
func (f *SetupFault) AddTo(workErr error) error {
	if fault := f.err.Load(); fault != nil && !errors.Is(workErr, *fault) {
		return fmt.Errorf("%w, after: %w", workErr, *fault)
	}
	return workErr
}
