package pgstore

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

var errNotYours = errors.New("pgstore: the transaction ends when the work returns: nil commits it, an error rolls it back")

// managedTx is a transaction as the work has it. Its calls return pgx.ErrTxClosed after the
// work has returned. Without that, a goroutine that the work has left behind could write
// into the next transaction on the connection.
type managedTx struct {
	pgx.Tx
	owner       *transaction
	savepoint   bool // begun by the work, which may end it
	hooksBefore int  // how many hooks of AfterCommit are older than the savepoint
}

// closedTx is a transaction whose methods return pgx.ErrTxClosed.
var closedTx = func() pgx.Tx {
	var b pgx.Batch
	b.BeginTx(pgx.TxOptions{})
	return pgx.FailedBatchResults(&b, pgx.ErrTxClosed).Tx()
}()

// enter begins a call of the work's and returns what it is made on. Each enter needs a
// leave.
func (tx *managedTx) enter() pgx.Tx {
	t := tx.owner
	t.mu.Lock()
	defer t.mu.Unlock()
	t.activeCalls++
	if t.phase != phaseWorking || t.pg.TxStatus() == statusIdle { // idle: the work has ended it by itself
		return closedTx
	}
	t.used = true
	return tx.Tx
}

// leave ends a call that has returned err. If the context ended before the statement was
// sent, the server doesn't know that it is missing, and would commit the rest.
func (tx *managedTx) leave(ctx context.Context, err error) {
	t := tx.owner
	t.mu.Lock()
	defer t.mu.Unlock()
	t.activeCalls--
	if err != nil && ctx.Err() != nil && !errors.Is(err, pgx.ErrTxClosed) {
		t.callCanceled.Store(true)
	}
}

// Commit commits a savepoint. The transaction isn't the work's to commit.
func (tx *managedTx) Commit(ctx context.Context) error { return tx.end(ctx, pgx.Tx.Commit) }

// Rollback is like Commit. It drops the hooks that were added in the savepoint.
func (tx *managedTx) Rollback(ctx context.Context) error {
	err := tx.end(ctx, pgx.Tx.Rollback)
	if err == nil {
		tx.owner.keepHooks(tx.hooksBefore)
	}
	return err
}

func (tx *managedTx) end(ctx context.Context, how func(pgx.Tx, context.Context) error) (err error) {
	if !tx.savepoint {
		return errNotYours
	}
	defer func() { tx.leave(ctx, err) }()
	return how(tx.enter(), ctx)
}

// Begin begins a savepoint.
func (tx *managedTx) Begin(ctx context.Context) (_ pgx.Tx, err error) {
	defer func() { tx.leave(ctx, err) }()
	inner, err := tx.enter().Begin(ctx)
	if err != nil {
		return nil, err
	}
	return &managedTx{Tx: inner, owner: tx.owner, savepoint: true, hooksBefore: tx.owner.countHooks()}, nil
}

// Exec is that of pgx.Tx, as are the methods below.
func (tx *managedTx) Exec(ctx context.Context, sql string, args ...any) (_ pgconn.CommandTag, err error) {
	defer func() { tx.leave(ctx, err) }()
	return tx.enter().Exec(ctx, sql, args...)
}

func (tx *managedTx) Query(ctx context.Context, sql string, args ...any) (_ pgx.Rows, err error) {
	defer func() { tx.leave(ctx, err) }()
	return tx.enter().Query(ctx, sql, args...)
}

func (tx *managedTx) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, src pgx.CopyFromSource) (_ int64, err error) {
	defer func() { tx.leave(ctx, err) }()
	return tx.enter().CopyFrom(ctx, table, columns, src)
}

func (tx *managedTx) Prepare(ctx context.Context, name, sql string) (_ *pgconn.StatementDescription, err error) {
	defer func() { tx.leave(ctx, err) }()
	return tx.enter().Prepare(ctx, name, sql)
}

// QueryRow and SendBatch don't return their errors, so that of the context counts.
func (tx *managedTx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	defer func() { tx.leave(ctx, ctx.Err()) }()
	return tx.enter().QueryRow(ctx, sql, args...)
}

// SendBatch is like QueryRow.
func (tx *managedTx) SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults {
	defer func() { tx.leave(ctx, ctx.Err()) }()
	return tx.enter().SendBatch(ctx, b)
}

// LargeObjects hands out the connection itself, like Conn.
func (tx *managedTx) LargeObjects() pgx.LargeObjects { return tx.expose().LargeObjects() }

// Conn returns the connection itself.
func (tx *managedTx) Conn() *pgx.Conn { return tx.expose().Conn() }

// expose notes that the work may keep the connection: nobody else gets it afterwards.
func (tx *managedTx) expose() pgx.Tx {
	defer tx.leave(context.Background(), nil)
	tx.owner.connShared.Store(true)
	return tx.enter()
}
