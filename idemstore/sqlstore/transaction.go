package sqlstore

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

var errPanicked = errors.New("sqlstore: the work panicked")

// transaction is what a [Begin] has passed to its work.
type transaction struct {
	Tx
	ctx     context.Context
	timeout sqlcommon.Timeout
	end     chan error // takes the work's error, for which Begin waits
	hung    error      // of an abandoned call, which still has the connection
}

// send runs statements of the store's own. It waits for them until the store's timeout, or until
// ctx ends. They get the transaction's context, so a caller that hangs up costs no healthy connection.
func send[T any](ctx context.Context, t *transaction, statements func(context.Context, Tx) (T, error)) (value T, err error) {
	if t.hung != nil {
		return value, t.hung
	}
	value, err = sqlcommon.Call(ctx, t.timeout, func(context.Context) (T, error) { return statements(t.ctx, t.Tx) })
	if errors.Is(err, sqlcommon.ErrAbandoned) {
		t.hung = err
	}
	return value, err
}

// exec is send for one statement without a result.
func (t *transaction) exec(ctx context.Context, text string, args ...any) error {
	_, err := send(ctx, t, func(ctx context.Context, tx Tx) (sql.Result, error) { return tx.ExecContext(ctx, text, args...) })
	return err
}

// isLost asks the connection, since the work's error may hide the driver's, or be about another
// connection.
func (t *transaction) isLost(ctx context.Context) bool {
	err := t.exec(ctx, "SELECT 1")
	responded := err == nil || sqlcommon.SQLState(err) == pgAborted
	endedByUser := errors.Is(err, sql.ErrTxDone) || t.ctx.Err() != nil
	return !responded && !endedByUser
}

// beginCall is one call of a [Begin]. It has a goroutine of its own, so that its BEGIN, COMMIT and
// ROLLBACK can be abandoned. The work never is, and stays in the goroutine of Run.
type beginCall struct {
	timeout  sqlcommon.Timeout
	begun    chan *transaction
	returned <-chan sqlcommon.Result[*transaction]
}

// startBegin calls begin. When ctx ends, its transactions are rolled back.
func startBegin(ctx context.Context, begin Begin, timeout sqlcommon.Timeout) beginCall {
	begun := make(chan *transaction)
	handOver := func(txCtx context.Context, tx Tx) error {
		t := &transaction{Tx: tx, ctx: txCtx, timeout: timeout, end: make(chan error, 1)}
		select {
		case begun <- t:
		case <-ctx.Done():
		}
		select {
		case err := <-t.end:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	returned := sqlcommon.Go(func() (*transaction, error) { return nil, begin(ctx, handOver) })
	return beginCall{timeout: timeout, begun: begun, returned: returned}
}

// next returns Begin's next transaction, or else nil and Begin's error.
func (b beginCall) next(ctx context.Context) (*transaction, error) {
	return sqlcommon.Call(ctx, b.timeout, func(context.Context) (*transaction, error) {
		select {
		case t := <-b.begun:
			return t, nil
		case result := <-b.returned:
			return result.Get()
		}
	})
}

// use calls do, and has Begin commit or roll back, also after a panic. It returns the next
// transaction if Begin begins anew.
func (b beginCall) use(t *transaction, do func(*transaction) error) (next *transaction, err error) {
	err = errPanicked
	defer func() {
		endErr := t.hung
		if endErr == nil {
			t.end <- err
			next, endErr = b.next(context.Background())
		}
		if err == nil { // else it stands, whatever Begin makes of it
			err = endErr
		}
	}()
	return nil, do(t)
}

// transact calls do in a transaction. Waiting for a connection ends with ctx, but a
// transaction that has begun doesn't: a caller that hangs up is one that will try again.
func (r *inTx) transact(ctx context.Context, do func(*transaction) error) error {
	detached, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, cancel)
	defer stop()
	call := startBegin(detached, r.begin, r.timeout)
	t, err := call.next(ctx)
	stop()
	switch {
	case err != nil && ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		return fmt.Errorf("sqlstore: begin: %w", err)
	case t == nil:
		return errUnused
	}
	for t != nil {
		t, err = call.use(t, do)
	}
	return err
}
