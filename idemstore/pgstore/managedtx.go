package pgstore

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// managedTx is a transaction as the work has it. Its calls return pgx.ErrTxClosed after the
// work has returned. Without that, a goroutine that the work has left behind could write
// into the next transaction on the connection.
type managedTx struct {
	pgx.Tx
	owner       *transaction
	scope       *scope
	savepoint   bool // its holder has begun it, and may end it
	hooksBefore int  // how many hooks of AfterCommit are older than the savepoint
}

// closedTx is a transaction whose methods return pgx.ErrTxClosed.
var closedTx = func() pgx.Tx {
	var b pgx.Batch
	b.BeginTx(pgx.TxOptions{})
	return pgx.FailedBatchResults(&b, pgx.ErrTxClosed).Tx()
}()

// isEnded reports whether tx has had its Commit or Rollback. It needs the session's lock.
func (tx *managedTx) isEnded() bool { return tx.savepoint && tx.scope.ended }

// Begin begins a savepoint.
func (tx *managedTx) Begin(ctx context.Context) (pgx.Tx, error) {
	savepoint, err := tx.begin(ctx, false)
	if err != nil {
		return nil, err
	}
	return savepoint, nil
}

func (tx *managedTx) begin(ctx context.Context, forRun bool) (_ *managedTx, err error) {
	if err := tx.enter(ctx); err != nil {
		return nil, err
	}
	defer func() { tx.leave(ctx, err) }()
	inner, err := tx.Tx.Begin(ctx)
	if err != nil {
		return nil, err
	}
	t, sp := tx.owner, &scope{parent: tx.scope, isRun: forRun, site: callers()}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.push(sp)
	return &managedTx{Tx: inner, owner: t, scope: sp, savepoint: true, hooksBefore: len(t.afterCommit)}, nil
}

// Commit commits a savepoint. The transaction isn't the work's to commit.
func (tx *managedTx) Commit(ctx context.Context) error { return tx.end(ctx, false) }

// Rollback is like Commit. It drops the hooks that were added in the savepoint.
func (tx *managedTx) Rollback(ctx context.Context) error { return tx.end(ctx, true) }

func (tx *managedTx) end(ctx context.Context, rollBack bool) (err error) {
	if !tx.savepoint {
		return errNotYours
	}
	t := tx.owner
	if _, err := tx.takeTurn(); err != nil {
		if errors.Is(err, errRowsOpen) {
			t.mu.Lock()
			defer t.mu.Unlock()
			t.refuseEnd(tx.scope, rollBack)
		}
		return err
	}
	defer func() { tx.leave(ctx, err) }()
	if rollBack {
		err = tx.Tx.Rollback(ctx)
	} else {
		err = tx.Tx.Commit(ctx)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pop(tx.scope, rollBack)
	if err != nil {
		return err
	}
	if rollBack {
		t.afterCommit = t.afterCommit[:min(tx.hooksBefore, len(t.afterCommit))]
	}
	return t.misuse
}

// Exec is that of pgx.Tx, as are the methods below.
func (tx *managedTx) Exec(ctx context.Context, sql string, args ...any) (tag pgconn.CommandTag, err error) {
	if err := tx.enter(ctx); err != nil {
		return tag, err
	}
	defer func() { tx.leave(ctx, err) }()
	tag, err = tx.Tx.Exec(ctx, sql, args...)
	tx.did(ctx, func() effect { return effectOf(tag, sql) })
	return tag, err
}

func (tx *managedTx) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, src pgx.CopyFromSource) (n int64, err error) {
	if err := tx.enter(ctx); err != nil {
		return 0, err
	}
	defer func() { tx.leave(ctx, err) }()
	if n, err = tx.Tx.CopyFrom(ctx, table, columns, src); n > 0 {
		tx.did(ctx, func() effect { return effectWrite })
	}
	return n, err
}

func (tx *managedTx) Prepare(ctx context.Context, name, sql string) (_ *pgconn.StatementDescription, err error) {
	if err := tx.enter(ctx); err != nil {
		return nil, err
	}
	defer func() { tx.leave(ctx, err) }()
	return tx.Tx.Prepare(ctx, name, sql)
}

func (tx *managedTx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	if err := tx.enter(ctx); err != nil {
		return pgx.FailedBatchResults(new(pgx.Batch), err).Query()
	}
	return tx.query(ctx, sql, args)
}

// QueryRow and SendBatch don't return their errors, so that of the context counts.
func (tx *managedTx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	if err := tx.enter(ctx); err != nil {
		return pgx.FailedBatchResults(new(pgx.Batch), err).QueryRow()
	}
	rows, _ := tx.query(ctx, sql, args)
	tx.owner.noteCanceled(ctx, ctx.Err())
	return (*managedRow)(rows)
}

func (tx *managedTx) query(ctx context.Context, sql string, args []any) (*managedRows, error) {
	var inner pgx.Rows
	var err error
	tx.open(func() { inner, err = tx.Tx.Query(ctx, sql, args...) })
	tx.owner.noteCanceled(ctx, err)
	rows := &managedRows{Rows: inner, tx: tx, ctx: ctx, sql: sql}
	if err != nil || !tx.owner.pg.IsBusy() { // the query has failed, and the work need not close it
		rows.Close()
	}
	return rows, err
}

func (tx *managedTx) SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults {
	if err := tx.enter(ctx); err != nil {
		return pgx.FailedBatchResults(b, err)
	}
	results := &managedBatch{owner: tx.owner}
	tx.open(func() { results.BatchResults = tx.Tx.SendBatch(ctx, b) })
	tx.did(ctx, func() effect { return effectOfBatch(b) })
	tx.owner.noteCanceled(ctx, ctx.Err())
	results.closeIfOver()
	return results
}

// Config returns a copy of the pool's configuration. River asks for this method, and calls Conn if it is missing.
func (tx *managedTx) Config() *pgxpool.Config { return tx.owner.store.pool.Config() }

// LargeObjects hands out the connection itself, like Conn.
func (tx *managedTx) LargeObjects() pgx.LargeObjects { return tx.expose().LargeObjects() }

// Conn returns the connection itself.
func (tx *managedTx) Conn() *pgx.Conn { return tx.expose().Conn() }

// expose notes that the work may keep the connection: nobody else gets it afterwards.
func (tx *managedTx) expose() pgx.Tx {
	t := tx.owner
	t.connShared.Store(true)
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.isWorking() || t.turn == turnFree && t.pg.TxStatus() == statusIdle {
		return closedTx
	}
	t.used = true
	return tx.Tx
}
