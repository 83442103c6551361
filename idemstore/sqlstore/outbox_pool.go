package sqlstore

import (
	"context"
	"database/sql"

	"github.com/idem-go/idem/idemstore/internal/sqloutbox"
)

// outboxPool implements sqloutbox.DB.
type outboxPool struct{ db *sql.DB }

func (p outboxPool) Exec(ctx context.Context, query string, args []any) (n int64, err error) {
	err = withConn(ctx, p.db, func(conn *sql.Conn) (err error) {
		n, err = execAndCount(ctx, conn, query, args)
		return err
	})
	return n, err
}

func (p outboxPool) Query(ctx context.Context, query string, args []any, each func(sqloutbox.Row) error) error {
	return scanRows(ctx, p.db, query, args, func(rows *sql.Rows) error { return each(rows) })
}

func (p outboxPool) ExecAll(ctx context.Context, statements []string) error {
	return runTx(ctx, p.db, nil, func(tx Tx) error { return execScript(ctx, tx, statements...) })
}

// mysqlOutboxPool makes the outbox independent of the sessions' autocommit and isolation level.
type mysqlOutboxPool struct{ outboxPool }

// Exec sends a COMMIT for sessions with autocommit=0. It sends no BEGIN, because a relay that
// froze inside a transaction would keep the lease's row locked, and nobody could take over.
func (p mysqlOutboxPool) Exec(ctx context.Context, query string, args []any) (n int64, err error) {
	err = withConn(ctx, p.db, func(conn *sql.Conn) (err error) {
		if n, err = execAndCount(ctx, conn, query, args); err == nil {
			_, err = conn.ExecContext(ctx, "COMMIT")
		}
		if err != nil {
			discard(conn) // its transaction may be open
		}
		return err
	})
	return n, err
}

// Query sets its own level: READ UNCOMMITTED would publish what is later rolled back.
func (p mysqlOutboxPool) Query(ctx context.Context, query string, args []any, each func(sqloutbox.Row) error) error {
	return runTx(ctx, p.db, &sql.TxOptions{Isolation: sql.LevelReadCommitted}, func(tx Tx) error {
		return scanRows(ctx, tx, query, args, func(rows *sql.Rows) error { return each(rows) })
	})
}

// connectingPool is for the relay, whose deadlines may be shorter than it takes to connect past a dead host.
type connectingPool struct {
	sqloutbox.DB
	store *Store
}

func (p connectingPool) Exec(ctx context.Context, query string, args []any) (int64, error) {
	defer p.store.connectAfterDeadline(ctx)
	return p.DB.Exec(ctx, query, args)
}

func (p connectingPool) Query(ctx context.Context, query string, args []any, each func(sqloutbox.Row) error) error {
	defer p.store.connectAfterDeadline(ctx)
	return p.DB.Query(ctx, query, args, each)
}

func execAndCount(ctx context.Context, tx Tx, query string, args []any) (int64, error) {
	result, err := tx.ExecContext(ctx, query, args...)
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}
