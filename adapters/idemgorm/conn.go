package idemgorm

import (
	"context"
	"database/sql"
	"reflect"

	"gorm.io/gorm"
)

// conn is the handler's transaction, as the [gorm.ConnPool] of one statement.
type conn struct {
	run       *run
	savepoint *savepoint // nil for the outer handle
	kind      kind
}

// send calls do, which sends query, if the connection can do for it what a pool would.
func (c *conn) send(ctx context.Context, query string, do func() (*sql.Rows, error)) error {
	if c.savepoint != nil && c.savepoint.ended.Load() {
		return sql.ErrTxDone
	}
	if c.kind.writes {
		c.run.scope.NoteWrite(ctx)
	}
	return c.run.inTurn(ctx, func() (*sql.Rows, error) {
		if err := c.checkSavepoints(); err != nil {
			return nil, c.run.refuse(err)
		}
		if endsTransaction(query) {
			return nil, c.run.refuse(errOwnEnd)
		}
		rows, err := do()
		c.checkSnapshot(ctx, query, err)
		if err == nil {
			c.record(query)
		} else {
			c.run.failed = err
		}
		return rows, err
	})
}

// ExecContext implements [gorm.ConnPool].
func (c *conn) ExecContext(ctx context.Context, query string, args ...any) (result sql.Result, err error) {
	err = c.send(ctx, query, func() (_ *sql.Rows, err error) {
		result, err = c.run.tx.ExecContext(ctx, query, args...)
		return nil, err
	})
	return result, err
}

// PrepareContext implements [gorm.ConnPool].
func (c *conn) PrepareContext(ctx context.Context, query string) (stmt *sql.Stmt, err error) {
	err = c.send(ctx, query, func() (_ *sql.Rows, err error) {
		stmt, err = c.run.tx.PrepareContext(ctx, query) //nolint:sqlclosecheck // the caller closes it
		return nil, err
	})
	return stmt, err
}

// QueryContext implements [gorm.ConnPool].
func (c *conn) QueryContext(ctx context.Context, query string, args ...any) (rows *sql.Rows, err error) {
	err = c.send(ctx, query, func() (_ *sql.Rows, err error) {
		rows, err = c.run.tx.QueryContext(ctx, query, args...)
		return rows, err
	})
	return rows, err
}

// QueryRowContext implements [gorm.ConnPool].
func (c *conn) QueryRowContext(ctx context.Context, query string, args ...any) (row *sql.Row) {
	err := c.send(ctx, query, func() (*sql.Rows, error) {
		row = c.run.tx.QueryRowContext(ctx, query, args...)
		return rowsOf(row), row.Err()
	})
	if row == nil {
		return failedRow(c.run.pool.db, err)
	}
	return row
}

// GetDBConn implements [gorm.GetDBConnector].
func (c *conn) GetDBConn() (*sql.DB, error) { return c.run.pool.db, nil }

// outerConn is the conn of a handle that would be on the pool.
type outerConn struct {
	conn
	replaced gorm.ConnPool
}

// BeginTx implements [gorm.ConnPoolBeginner].
func (c *outerConn) BeginTx(ctx context.Context, opts *sql.TxOptions) (gorm.ConnPool, error) {
	if c.kind.wrapped {
		return c.run.begin(ctx, opts, c.kind)
	}
	return c.run.pool.BeginTx(ctx, opts)
}

// rowsOf returns the rows that row keeps open until its Scan. No method of a Row tells whether they
// are closed.
func rowsOf(row *sql.Row) *sql.Rows {
	field := reflect.ValueOf(row).Elem().FieldByName("rows")
	if !field.IsValid() || field.Type() != reflect.TypeFor[*sql.Rows]() {
		return nil
	}
	return (*sql.Rows)(field.UnsafePointer())
}

// failedRow returns a Row whose Scan returns err. Only database/sql can make one, and it does so
// without a connection for a context that has ended.
func failedRow(db *sql.DB, err error) *sql.Row {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	return db.QueryRowContext(failedContext{ended, err}, "")
}

type failedContext struct {
	context.Context
	err error
}

func (c failedContext) Err() error { return c.err }
