package sqlstore

import (
	"context"
	"database/sql"
	"database/sql/driver"

	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// withConn calls use with a connection of the pool. If that is broken, or read-only as on a demoted
// primary, it is discarded, and use is called again with another.
func withConn(ctx context.Context, db *sql.DB, use func(*sql.Conn) error) error {
	idle := func() int { return db.Stats().Idle }
	return sqlcommon.RetryStale(idle, func() error {
		conn, err := db.Conn(ctx)
		if err != nil {
			return err
		}
		defer conn.Close()
		if err = use(conn); sqlcommon.IsReadOnly(err) {
			discard(conn)
		}
		return err
	})
}

// discard closes a connection instead of returning it to the pool.
func discard(conn *sql.Conn) {
	_ = conn.Raw(func(any) error { return driver.ErrBadConn })
}
