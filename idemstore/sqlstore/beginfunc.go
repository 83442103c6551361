package sqlstore

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strconv"

	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
	"github.com/idem-go/idem/internal/sqlrun"
)

const (
	errStricter sqlrun.Refusal = "sqlstore: BeginFunc can't have a stricter isolation level than the handler's transaction; " +
		"pass that level to InSQLTx"
	errOutOfOrder sqlrun.Refusal = "sqlstore: calls of BeginFunc in one transaction have ended out of order, or have outlasted the handler; " +
		"don't call it from several goroutines"
	errNoSQLTx sqlrun.Refusal = "sqlstore: BeginFunc needs a *sql.Tx, but the function given to InTx has passed another type; " +
		"use your library's nested transaction"
)

// BeginFunc calls fn in a transaction on db, and commits if fn returns nil. If fn fails or panics, or ctx
// ends, it rolls back. opts may be nil. fn must not end the transaction itself.
//
// In the work of [Store.InSQLTx] or [Store.InTx] on db, it makes a savepoint in that transaction instead.
// A rollback then undoes all writes and events since the call began, and drops the functions that were
// given to [AfterCommit] meanwhile. opts.ReadOnly is ignored there. In these cases the work fails and
// nothing commits, even if it ignores the error:
//
//   - The rollback fails, as it does on MySQL after a deadlock.
//   - opts has a stricter isolation level than InSQLTx was given, or by default than read committed.
//   - Calls end out of order, as they can in several goroutines.
func BeginFunc(ctx context.Context, db *sql.DB, opts *sql.TxOptions, fn func(*sql.Tx) error) error {
	if scope := openScope(ctx, db); scope != nil {
		return scope.inSavepoint(ctx, opts, fn)
	}
	if scope := openScope(ctx, nil); scope != nil {
		scope.store.warnOnce(ctx, callSite(), "sqlstore: BeginFunc begins a transaction of its own, since the handler's is on another pool; "+
			"what is written there is committed alone")
	}
	return runTx(ctx, db, opts, func(tx Tx) error { return fn(tx.(*sql.Tx)) })
}

// savepoint is one call of BeginFunc in the work.
type savepoint struct {
	scope *txScope
	depth int // from 1
	hooks int // how many there were before it
}

func (s *txScope) inSavepoint(ctx context.Context, opts *sql.TxOptions, fn func(*sql.Tx) error) (err error) {
	tx, ok := s.tx.(*sql.Tx)
	switch {
	case !ok:
		return s.fail(errNoSQLTx)
	case opts != nil && opts.Isolation > s.Isolation():
		return s.fail(fmt.Errorf("%w (it asks for %v, and has %v)", errStricter, opts.Isolation, s.Isolation()))
	case ctx.Err() != nil:
		return ctx.Err()
	}
	sp, err := s.push()
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(sp.pop(), err) }()
	if err := sp.send(ctx, "SAVEPOINT"); err != nil {
		return err
	}
	released := false
	defer func() {
		if !released {
			err = sp.rollBack(ctx, err)
		}
	}()
	if err := cmp.Or(fn(tx), ctx.Err()); err != nil {
		return err
	}
	err = sp.send(ctx, "RELEASE SAVEPOINT") // PostgreSQL refuses it after an error that fn has ignored
	released = err == nil
	return err
}

// rollBack returns cause, and with it the rollback's own error. The inbox needs cause to see a deadlock.
func (sp savepoint) rollBack(ctx context.Context, cause error) error {
	for _, verb := range []string{"ROLLBACK TO SAVEPOINT", "RELEASE SAVEPOINT"} {
		if err := sp.send(ctx, verb); err != nil {
			return sp.scope.fail(errors.Join(cause, err))
		}
	}
	sp.scope.mu.Lock()
	defer sp.scope.mu.Unlock()
	sp.scope.hooks = sp.scope.hooks[:min(sp.hooks, len(sp.scope.hooks))]
	return cause
}

// send doesn't end with ctx, which would cost the whole transaction.
func (sp savepoint) send(ctx context.Context, verb string) error {
	_, err := sqlcommon.Call(context.WithoutCancel(ctx), sp.scope.store.timeout, func(ctx context.Context) (sql.Result, error) {
		return sp.scope.use().ExecContext(ctx, verb+" idem_func_"+strconv.Itoa(sp.depth))
	})
	if err != nil {
		return fmt.Errorf("sqlstore: %s: %w", verb, err)
	}
	return nil
}

func (s *txScope) push() (savepoint, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.returned {
		return savepoint{}, errOutOfOrder
	}
	s.savepoints++
	return savepoint{scope: s, depth: s.savepoints, hooks: len(s.hooks)}, nil
}

// pop follows the savepoint's last statement, so that no other has its name before.
func (sp savepoint) pop() error {
	s := sp.scope
	s.mu.Lock()
	inOrder := s.savepoints == sp.depth && !s.returned
	s.savepoints--
	s.mu.Unlock()
	if !inOrder {
		return s.fail(errOutOfOrder)
	}
	return nil
}

// fail keeps the run from committing, and returns err.
func (s *txScope) fail(err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failure == nil || isRefusal(err) && !isRefusal(s.failure) { // which is the cause of the other
		s.failure = err
	}
	return err
}

// withFailure returns the error of a run whose work has returned workErr, after fail was called with failure.
func withFailure(workErr, failure error) error {
	switch {
	case failure == nil || errors.Is(workErr, failure) && !isRefusal(failure):
		return workErr
	case workErr == nil || errors.Is(failure, workErr):
		return failure
	case isRefusal(failure): // the handler's error may be a consequence that looks like an outage, so it isn't wrapped
		return fmt.Errorf("%w; the handler's error: %s", failure, workErr.Error())
	}
	return fmt.Errorf("%w, after: %w", workErr, failure)
}
