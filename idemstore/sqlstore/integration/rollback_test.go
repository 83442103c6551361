package sqlstore_test

import (
	"context"
	"database/sql"
	"errors"
	"path/filepath"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

func (d database) openLikeGalera(t *testing.T) *sql.DB {
	switch d.name {
	case "PostgreSQL":
		_, dsn := testkit.PostgresSchema(t)
		return testkit.OpenLikeGalera(t, stdlib.GetDefaultDriver(), dsn)
	case "MariaDB":
		_, dsn := testkit.MySQLDatabase(t)
		return testkit.OpenLikeGalera(t, mysql.MySQLDriver{}, dsn)
	}
	return testkit.OpenLikeGalera(t, new(sqlite.Driver), "file:"+filepath.Join(testkit.SQLiteDir(t), "test.db")+"?_busy_timeout=30000&_pragma=synchronous(off)")
}

// TestRollbackAtEachStatement wants no success without the work, no attempt used, and a retry that runs at once.
func TestRollbackAtEachStatement(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		spareSQLite(t, d.dialect)
		for layout := range idemstore.OrderedClaims + 1 {
			db := d.openLikeGalera(t)
			a := newAppOn(t, db, d.dialect)
			createBank(t, db)
			store := New(db, d.dialect, WithClaimLayout(layout))
			outbox := store.Outbox("events")
			require.NoError(t, outbox.Migrate(t.Context()))
			work := func(ctx context.Context, n int) error {
				var err error
				if _, ok := TxFrom(ctx, db); ok {
					err = BeginFunc(ctx, db, nil, func(tx *sql.Tx) error { return credit(ctx, tx, n) })
				} else {
					err = credit(ctx, DB(ctx, db), n)
				}
				if err != nil {
					return err
				}
				return outbox.Enqueuer(db).Enqueue(ctx, idemoutbox.Message{Topic: "paid"})
			}
			type probed struct{ DBTX } // it lacks Commit, so the store asks whether it is a transaction
			payments := 0
			for _, runner := range []idemstore.Runner{store.InSQLTx(nil), store.InTx(wrapped(db, func(tx Tx) Tx { return probed{tx.(DBTX)} }))} {
				for way, newReplica := range ways {
					pay := newReplica(t, runner, work)
					testkit.EachRollback(t, func(ctx context.Context, n int) {
						if err := pay(ctx, payments); err != nil {
							require.True(t, idem.IsTransient(err), "%s, statement %d: %v", way, n, err)
							require.NoError(t, pay(t.Context(), payments), "%s, statement %d", way, n)
						}
						payments++
					})
				}
			}
			checkBooks(t, db, payments)
			require.Equal(t, payments, a.count("idem_outbox"))
		}
	})
}

// untold rolls back before each query, and returns no error for that.
type untold struct{ *sql.Tx }

func (tx untold) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	if _, err := tx.ExecContext(ctx, "ROLLBACK"); err != nil {
		return nil, err
	}
	return tx.Tx.QueryContext(ctx, query, args...)
}

func TestFirstBatchNoticesARollbackWithoutAnError(t *testing.T) {
	t.Parallel()
	a := newAppOn(t, openMySQL(t, func(*mysql.Config) {}), MySQL)
	record := func(wrap func(Tx) Tx, ids ...idem.Identity) error {
		return wrapped(a.db, wrap)(t.Context(), func(ctx context.Context, tx Tx) error {
			_, err := a.Store.FirstBatch(ctx, tx, "bank", ids)
			return err
		})
	}
	require.NoError(t, record(func(tx Tx) Tx { return tx }, idem.ID("old")))
	err := record(func(tx Tx) Tx { return untold{tx.(*sql.Tx)} }, idem.ID("old"), idem.ID("new"))
	require.ErrorContains(t, err, "has rolled the transaction back")
}

// On Galera a prepared SELECT could hide the rollback of what the transaction has written before.
func TestFirstPreparesOnlyItsInsert(t *testing.T) {
	t.Parallel()
	a := newAppOn(t, openMySQL(t, func(c *mysql.Config) { c.InterpolateParams = false }), MySQL)
	require.NoError(t, plain(a.db)(t.Context(), func(ctx context.Context, tx Tx) error {
		prepared := func() (n int) {
			require.NoError(t, tx.(*sql.Tx).QueryRowContext(ctx, "SHOW SESSION STATUS LIKE 'Com_stmt_prepare'").Scan(new(string), &n))
			return n
		}
		_, err := a.Store.First(ctx, tx, "bank", idem.ID("old"))
		before := prepared()
		// Each call has a new store, since one that has begun to delete claims compares its schema with tx's.
		_, firstErr := a.replica().First(ctx, tx, "bank", idem.ID("old"))
		_, batchErr := a.replica().FirstBatch(ctx, tx, "bank", []idem.Identity{idem.ID("old")})
		require.Equal(t, 2, prepared()-before)
		return errors.Join(err, firstErr, batchErr)
	}))
}
