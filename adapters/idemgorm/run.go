package idemgorm

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/sqlrun"
)

// run is one run of a handler. Its statements take turns on the transaction's connection, and one
// that would have to wait for its turn fails the run.
type run struct {
	scope sqlrun.Run
	tx    sqlrun.Tx
	pool  *pool

	// These belong to the holder of the turn.
	open        []*savepoint // the oldest first
	snapshot    snapshot
	failed      error // the last statement's error that wasn't nil
	undone      error // fails the run if the handler succeeds
	rollbackErr error // of a savepoint's rollback, which GORM drops

	mu       sync.Mutex // protects what follows
	busy     bool
	rows     *sql.Rows // of the last statement, which has the turn until they are closed
	refusal  error     // the first one
	returned bool
}

// inTurn calls use, which has the connection to itself, and returns the rows that it leaves open.
func (r *run) inTurn(ctx context.Context, use func() (*sql.Rows, error)) (err error) {
	if err := r.takeTurn(); err != nil {
		if errors.Is(err, errReturned) { // too late to fail the run
			r.scope.Warn(ctx, err.Error())
		}
		return err
	}
	var rows *sql.Rows
	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.busy, r.rows = false, rows
	}()
	rows, err = use()
	return err
}

func (r *run) takeTurn() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.refusal != nil:
	case r.returned:
		return errReturned
	case r.isTaken():
		r.refusal = errAtOnce
	default:
		r.busy = true
	}
	return r.refusal
}

// isTaken needs mu.
func (r *run) isTaken() bool { return r.busy || r.rows != nil && whyClosed(r.rows) == nil }

// whyClosed returns nil for open rows, which only the error of Columns tells.
func whyClosed(rows *sql.Rows) error {
	_, err := rows.Columns()
	return err
}

// refuse fails the run, and returns its first refusal.
func (r *run) refuse(refusal error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.refusal = cmp.Or(r.refusal, refusal)
	return r.refusal
}

// Enqueue implements [sqlrun.Checker]. An event is a write through the outer handle.
func (r *run) Enqueue(ctx context.Context, write func() error) error {
	outer := conn{run: r, kind: kind{writes: true}}
	return outer.send(ctx, "", func() (*sql.Rows, error) { return nil, write() })
}

// End implements [sqlrun.Checker].
func (r *run) End(workErr error) error {
	switch failure := r.finish(workErr == nil); {
	case failure == nil && workErr != nil && r.rollbackErr != nil: // which may be why the handler has failed
		return fmt.Errorf("%w, after: %w", workErr, r.rollbackErr)
	case failure == nil || errors.Is(workErr, failure) && !idem.IsTransient(workErr):
		return workErr
	case workErr == nil:
		return failure
	default: // the handler's error may be a consequence that looks like an outage, so it isn't wrapped
		return fmt.Errorf("%w; the handler's error: %s", failure, workErr.Error())
	}
}

// finish ends the last turn, and returns what fails the run.
func (r *run) finish(succeeded bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.returned = true
	switch {
	case r.refusal != nil:
		return r.refusal
	case r.isTaken():
		return errLeftRunning
	case !succeeded:
		return nil
	case r.rows != nil && errors.Is(whyClosed(r.rows), context.Canceled): // the handler's context has just ended
		return errLeftRunning
	case len(r.open) > 0:
		return errLeftOpen
	}
	return cmp.Or(r.rollbackErr, r.undone)
}
