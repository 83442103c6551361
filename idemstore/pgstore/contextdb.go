package pgstore

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// ContextDB returns a DBTX that calls [DB] with the context of each call. Give it to sqlc's New, or to a repository
// in place of its pool. Without a transaction, as under an idemstore.ClaimFirst or a guard, each call uses the pool,
// even inside a transaction that the caller has begun itself.
//
// In a handler's transaction, that code is subject to the rules of DB, so review it for these too:
//
//   - A repository's own Commit only ends a savepoint, so whatever follows it, such as unlocking a mutex, happens
//     before the real commit. The manual lists what to change:
//     https://github.com/idem-go/idem/blob/main/docs/transaction.md#your-own-commit-no-longer-commits.
//   - The write of a goroutine that outlives the handler can be refused while the message succeeds. If the
//     goroutine keeps gin's c, it can join the transaction of the next request.
//   - A write under an inner idemstore.ClaimFirst or guard is lost if the transaction is retried.
//
// Leave the pool of a read replica as it is.
func ContextDB(pool *pgxpool.Pool) DBTX { return contextDB{pool} }

type contextDB struct{ pool *pgxpool.Pool }

func (c contextDB) Begin(ctx context.Context) (pgx.Tx, error) { return DB(ctx, c.pool).Begin(ctx) }

func (c contextDB) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	return DB(ctx, c.pool).Exec(ctx, sql, args...)
}

func (c contextDB) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	return DB(ctx, c.pool).Query(ctx, sql, args...)
}

func (c contextDB) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	return DB(ctx, c.pool).QueryRow(ctx, sql, args...)
}

func (c contextDB) SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults {
	return DB(ctx, c.pool).SendBatch(ctx, b)
}

func (c contextDB) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, src pgx.CopyFromSource) (int64, error) {
	return DB(ctx, c.pool).CopyFrom(ctx, table, columns, src)
}
