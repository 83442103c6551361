package sqlstore

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore/internal/errkind"
)

// Tx is a transaction: a *sql.Tx, a *sqlx.Tx, the tx.Statement.ConnPool of GORM, or the
// tx.Tx of bun. Your own wrapper works too, and a *sql.Conn after a BEGIN of your own.
//
// A pool is refused, since claims would be committed without their work. A value with the methods
// Commit and Rollback is trusted. For any other the database is asked, in up to two round trips.
// These can't be told from a transaction: a pool that has those two methods, and on MySQL a wrapper
// of your own around a pool that has autocommit off or prepares every statement.
type Tx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

var errNoTx = errkind.New(idem.ErrInvalidOption, "sqlstore: this is a pool or a connection, not a transaction: what is written to it would be committed alone")

type (
	sqlPool  interface{ Stats() sql.DBStats } // *sql.DB, and what embeds it
	gormPool interface{ GetDBConn() (*sql.DB, error) }
)

// requireTx refuses what has the methods of a [Tx], but isn't a transaction.
func (d Dialect) requireTx(ctx context.Context, tx Tx) error {
	switch tx := tx.(type) {
	case nil:
		return errkind.New(idem.ErrInvalidOption, "sqlstore: the transaction is nil")
	case sqlPool:
		return errNoTx
	case driver.Tx:
		return nil
	case gormPool:
		if db, _ := tx.GetDBConn(); db != nil {
			return errNoTx
		}
	}
	return d.probeTx(ctx, tx)
}

// trySavepoint fails outside of a transaction on PostgreSQL and MySQL, and changes nothing in one.
func trySavepoint(ctx context.Context, tx Tx) error {
	if err := execScript(ctx, tx, "SAVEPOINT idem_probe", "RELEASE SAVEPOINT idem_probe"); err != nil {
		return fmt.Errorf("sqlstore: checking for a transaction: %w", err)
	}
	return nil
}
