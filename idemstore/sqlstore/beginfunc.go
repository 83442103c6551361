package sqlstore

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"strings"

	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
	"github.com/idem-go/idem/internal/sqlrun"
)

const (
	errStricter sqlrun.Refusal = "sqlstore: BeginFunc can't have a stricter isolation level than the handler's transaction; " +
		"lock the rows instead, in all code that changes them, or pass that level to InSQLTx if no read relies on an earlier lock"
	errBeside sqlrun.Refusal = "sqlstore: a call of BeginFunc has run beside another, or has outlasted the handler; " +
		"goroutines can't share the handler's transaction"
	errNoSQLTx sqlrun.Refusal = "sqlstore: BeginFunc needs a *sql.Tx, but the function given to InTx has passed another type; " +
		"use your library's nested transaction"
)

// BeginFunc calls fn in a transaction on db, and commits if fn returns nil. If fn fails or panics, or ctx
// ends, it rolls back. opts may be nil. fn must not call Commit or Rollback.
//
// ctx doesn't know of a transaction that BeginFunc has begun itself, so [DB], [AfterCommit], an Enqueuer
// and a nested BeginFunc are outside of it.
//
// In the work of [Store.InSQLTx] or [Store.InTx] on db, it makes a savepoint in that transaction instead.
// A rollback then undoes all writes and events since the call began, and drops the functions that were
// given to [AfterCommit] meanwhile. opts.ReadOnly is ignored there. In these cases the work fails and
// nothing commits, even if it ignores the error:
//
//   - The rollback fails, or on MySQL the savepoint, as they do there after a deadlock.
//   - opts has a stricter isolation level than InSQLTx was given, or by default than read committed.
//   - Another goroutine calls it meanwhile, or the call outlasts the work.
//
// No other goroutine may use the transaction during the call: a rollback would undo that goroutine's
// writes too, and nothing would notice. On SQLite, and on MySQL under InTx, fn must stop at its first
// error, since its later statements could commit alone.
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
		return s.fail(fmt.Errorf("%w (it asks for %v, and only %v is certain)", errStricter, opts.Isolation, s.Isolation()))
	case ctx.Err() != nil:
		return ctx.Err()
	}
	s.NoteWrite(ctx)
	sp, err := s.push()
	if err != nil {
		return err
	}
	defer s.pop()
	switch err := sp.send(ctx, "SAVEPOINT"); {
	case err != nil && s.store.dialect.isMySQL():
		return s.failInNewTx(ctx, err)
	case err != nil: // PostgreSQL refuses it after an error, which an outer call may yet roll back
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
		switch err := sp.send(ctx, verb); {
		case errors.Is(err, sql.ErrTxDone) && (cause == nil || errors.Is(cause, sql.ErrTxDone)):
			return sp.scope.fail(fmt.Errorf("%w; the function given to BeginFunc must not call Commit or Rollback", err))
		case err != nil:
			return sp.scope.failInNewTx(ctx, errors.Join(cause, err))
		}
	}
	sp.scope.mu.Lock()
	defer sp.scope.mu.Unlock()
	sp.scope.hooks = sp.scope.hooks[:min(sp.hooks, len(sp.scope.hooks))]
	return cause
}

func (sp savepoint) send(ctx context.Context, verb string) error {
	if err := sp.scope.send(ctx, verb+" idem_func_"+strconv.Itoa(sp.depth)); err != nil {
		return fmt.Errorf("sqlstore: %s: %w", verb, err)
	}
	return nil
}

// send doesn't end with ctx, which would cost the whole transaction.
func (s *txScope) send(ctx context.Context, texts ...string) error {
	_, err := sqlcommon.Call(context.WithoutCancel(ctx), s.store.timeout, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, execScript(ctx, s.use(), texts...)
	})
	return err
}

// failInNewTx is fail for a savepoint's statement that has failed. MySQL may have ended the transaction, and
// the work's later writes would then commit alone. So it begins a transaction for them, which is rolled back too.
func (s *txScope) failInNewTx(ctx context.Context, cause error) error {
	if !s.store.dialect.isMySQL() {
		return s.fail(cause)
	}
	// Vitess and Galera may report a lost transaction to the first ROLLBACK. Only one that has succeeded
	// may be followed by START TRANSACTION, which would commit an open transaction.
	restart := func() error { return s.send(ctx, "ROLLBACK", "START TRANSACTION") }
	err := restart()
	if sqlcommon.MySQLNumber(err) != 0 {
		err = restart()
	}
	if err != nil {
		cause = fmt.Errorf("%w; then: %w", cause, err)
	}
	return s.fail(cause)
}

func (s *txScope) push() (savepoint, error) {
	caller := goroutineNumber()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failure == nil && (s.returned || s.savepoints > 0 && s.savepointsOwner != caller) {
		s.failure = errBeside
	}
	if s.failure != nil {
		return savepoint{}, s.failure
	}
	s.savepoints++
	s.savepointsOwner = caller
	return savepoint{scope: s, depth: s.savepoints, hooks: len(s.hooks)}, nil
}

// goroutineNumber tells a nested call from one beside the open savepoint, whose rollback would undo the
// writes of both. A stack trace begins with "goroutine 7 [running]".
func goroutineNumber() string {
	trace := make([]byte, 32)
	return strings.Fields(string(trace[:runtime.Stack(trace, false)]))[1]
}

func (s *txScope) pop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.savepoints--
}

// fail keeps the run from committing, and returns err.
func (s *txScope) fail(err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failure = cmp.Or(s.failure, err)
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
