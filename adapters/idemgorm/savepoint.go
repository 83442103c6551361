package idemgorm

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"gorm.io/gorm"
)

// rollbackTimeout bounds a rollback, which is also sent after its context has ended.
const rollbackTimeout = 30 * time.Second

// savepoint stands for what would be a transaction of its own on the pool.
type savepoint struct {
	name  string
	ctx   context.Context // of Begin
	ended atomic.Bool

	// These belong to the holder of the turn.
	wrote, locked bool
	outsideWrites int            // made by others while it was open, so its rollback would undo them
	inner         map[string]int // outsideWrites at each SAVEPOINT that tx.Transaction has sent in it
}

// begin makes a savepoint for statements of kind k. The default transaction of a write may begin
// inside another savepoint, since it ends before the write returns.
func (r *run) begin(ctx context.Context, opts *sql.TxOptions, k kind) (gorm.ConnPool, error) {
	var level sql.IsolationLevel
	if opts != nil {
		level = opts.Isolation
	}
	sp := &savepoint{ctx: ctx, locked: level > sql.LevelReadCommitted}
	err := r.inTurn(ctx, func() (*sql.Rows, error) {
		switch has := r.scope.Isolation(); {
		case level > has:
			return nil, r.refuse(fmt.Errorf("%w (it asks for %v, and has %v)", errIsolation, level, has))
		case len(r.open) > 0 && !k.wrapped:
			return nil, r.refuse(errOverlap)
		}
		sp.name = "idem_gorm_" + strconv.Itoa(len(r.open))
		_, err := r.tx.ExecContext(ctx, "SAVEPOINT "+sp.name)
		if err == nil {
			r.open = append(r.open, sp)
		}
		return nil, err
	})
	sp.ended.Store(err != nil)
	return &nestedConn{conn{run: r, savepoint: sp, kind: k}}, err
}

// checkSavepoints returns the refusal of a statement that would disturb another handle's savepoint.
func (c *conn) checkSavepoints() error {
	open := c.run.open
	switch {
	case c.savepoint != nil && !c.run.isNewest(c.savepoint):
		return errOverlap
	case c.kind.updates && slices.ContainsFunc(open, func(sp *savepoint) bool { return sp != c.savepoint && sp.locked }):
		return errBeside
	}
	return nil
}

func (r *run) isNewest(sp *savepoint) bool { return len(r.open) > 0 && r.open[len(r.open)-1] == sp }

// record notes what a statement has done to the open savepoints.
func (c *conn) record(query string) {
	switch sp := c.savepoint; {
	case sp == nil:
		c.run.recordOutside(c.kind.writes)
	case beginsWith(query, "SAVEPOINT"):
		if sp.inner == nil {
			sp.inner = make(map[string]int)
		}
		sp.inner[savepointName(query)] = sp.outsideWrites
	case beginsWith(query, "ROLLBACK"):
		c.run.recordRollback(sp.outsideWrites - sp.inner[savepointName(query)])
	default:
		sp.wrote, sp.locked = sp.wrote || c.kind.writes, sp.locked || c.kind.locks
	}
}

func (r *run) recordOutside(wrote bool) {
	if !wrote {
		return
	}
	for _, sp := range r.open {
		sp.outsideWrites++
	}
}

func (r *run) recordRollback(outsideWrites int) {
	if outsideWrites > 0 {
		r.undone = errUndone
	}
}

// nestedConn is the conn of a handle that Begin has returned. Like a *sql.Tx it has no BeginTx, so
// GORM nests further with savepoints of its own.
type nestedConn struct{ conn }

var _ gorm.Tx = (*nestedConn)(nil)

// StmtContext implements [gorm.Tx].
func (c *nestedConn) StmtContext(ctx context.Context, stmt *sql.Stmt) *sql.Stmt {
	return c.run.tx.StmtContext(ctx, stmt)
}

// Commit implements [gorm.Tx]. Like a COMMIT, it rolls back if it fails: after an error on
// PostgreSQL, or when the context of Begin has ended.
func (c *nestedConn) Commit() error {
	return c.end(func(sp *savepoint) error {
		if _, err := c.run.tx.ExecContext(sp.ctx, "RELEASE SAVEPOINT "+sp.name); err != nil {
			c.run.failed = err
			_ = c.run.rollBack(sp) // which fails the run if it fails
			return err
		}
		c.run.recordOutside(sp.wrote)
		return nil
	})
}

// Rollback implements [gorm.Tx].
func (c *nestedConn) Rollback() error { return c.end(c.run.rollBack) }

func (c *nestedConn) end(send func(*savepoint) error) error {
	r, sp := c.run, c.savepoint
	if sp.ended.Swap(true) {
		return sql.ErrTxDone
	}
	return r.inTurn(sp.ctx, func() (*sql.Rows, error) {
		if !r.isNewest(sp) {
			return nil, r.refuse(errOverlap)
		}
		r.open = r.open[:len(r.open)-1]
		return nil, send(sp)
	})
}

func (r *run) rollBack(sp *savepoint) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(sp.ctx), rollbackTimeout)
	defer cancel()
	r.recordRollback(sp.outsideWrites)
	for _, verb := range []string{"ROLLBACK TO SAVEPOINT ", "RELEASE SAVEPOINT "} {
		if _, err := r.tx.ExecContext(ctx, verb+sp.name); err != nil {
			// On MySQL a deadlock ends the whole transaction, and the inbox must see that conflict.
			r.rollbackErr = cmp.Or(r.rollbackErr, fmt.Errorf("idemgorm: rolling back a nested transaction: %w", errors.Join(r.failed, err)))
			return err
		}
	}
	return nil
}
