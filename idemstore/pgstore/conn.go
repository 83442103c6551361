package pgstore

import (
	"context"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// withConn calls write with a connection of the pool. If that is read-only, as on a demoted
// primary, it is discarded, and write is called again with another.
func withConn(ctx context.Context, pool *pgxpool.Pool, write func(*pgxpool.Conn) error) error {
	idle := func() int { return int(pool.Stat().IdleConns()) }
	return sqlcommon.RetryStale(idle, func() error {
		return pool.AcquireFunc(ctx, func(conn *pgxpool.Conn) error {
			err := write(conn)
			if sqlcommon.IsReadOnly(err) {
				_ = conn.Conn().Close(ctx)
			}
			return err
		})
	})
}
