package testkit

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"testing"
)

// OpenLikeGalera opens a pool on which [EachRollback] can roll transactions back. As on Galera, one
// statement then fails with the error 1213, and the later ones succeed, also the COMMIT.
func OpenLikeGalera(t testing.TB, d driver.Driver, dsn string) *sql.DB {
	db := sql.OpenDB(rollbackConnector{d, dsn})
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// EachRollback calls try with a context whose transaction is rolled back at its first statement, then
// with one for the second, and so on, until a call has ended without a rollback.
func EachRollback(t testing.TB, try func(ctx context.Context, n int)) {
	for n := 1; ; n++ {
		left := n
		try(context.WithValue(t.Context(), countdownKey{}, &left), n)
		if left > 0 {
			if n == 1 {
				t.Error("no statement was sent in a transaction")
			}
			return
		}
	}
}

type countdownKey struct{}

type rollbackConnector struct {
	driver driver.Driver
	dsn    string
}

func (c rollbackConnector) Driver() driver.Driver { return c.driver }

func (c rollbackConnector) Connect(context.Context) (driver.Conn, error) {
	conn, err := c.driver.Open(c.dsn)
	if err != nil {
		return nil, err
	}
	return &rollbackConn{contextConn: conn.(contextConn)}, nil
}

type contextConn interface {
	driver.Conn
	driver.ConnBeginTx
	driver.ExecerContext
	driver.QueryerContext
}

type rollbackConn struct {
	contextConn
	tx driver.Tx // nil outside of a transaction
}

func (c *rollbackConn) BeginTx(ctx context.Context, opts driver.TxOptions) (_ driver.Tx, err error) {
	c.tx, err = c.contextConn.BeginTx(ctx, opts)
	return c, err
}

func (c *rollbackConn) Commit() error   { return c.end(c.tx.Commit) }
func (c *rollbackConn) Rollback() error { return c.end(c.tx.Rollback) }

func (c *rollbackConn) end(send func() error) error {
	c.tx = nil
	return send()
}

func (c *rollbackConn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	if err := c.countDown(ctx); err != nil {
		return nil, err
	}
	return c.contextConn.ExecContext(ctx, query, args)
}

func (c *rollbackConn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	if err := c.countDown(ctx); err != nil {
		return nil, err
	}
	return c.contextConn.QueryContext(ctx, query, args)
}

func (c *rollbackConn) countDown(ctx context.Context) error {
	left, ok := ctx.Value(countdownKey{}).(*int)
	if !ok || c.tx == nil {
		return nil
	}
	if *left--; *left != 0 {
		return nil
	}
	_, err := c.contextConn.ExecContext(ctx, "ROLLBACK", nil)
	return errors.Join(errors.New("Error 1213 (40001): Deadlock found when trying to get lock; try restarting transaction"), err)
}
