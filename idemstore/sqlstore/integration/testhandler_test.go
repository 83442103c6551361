package sqlstore_test

import (
	"context"
	"database/sql"
	"fmt"
	"net/url"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

const (
	insertBill = "INSERT INTO bills VALUES (500)"
	secondRow  = "one message has changed the count by 2"
)

// reportingTest is a test that only writes its failures down.
type reportingTest struct {
	testing.TB
	report strings.Builder
}

func (r *reportingTest) Errorf(format string, args ...any) {
	fmt.Fprintf(&r.report, format+"\n", args...)
}
func (r *reportingTest) Fatalf(format string, args ...any) {
	r.Errorf(format, args...)
	runtime.Goexit()
}

// handlerReport returns what idemtest.TestHandler says of a handler that writes to table.
func handlerReport(t *testing.T, db *sql.DB, table string, runner idemstore.Runner, write func(context.Context) error) string {
	count := func() (rows int) {
		assert.NoError(t, db.QueryRowContext(t.Context(), "SELECT count(*) FROM "+table).Scan(&rows))
		return rows
	}
	handle := func(ctx context.Context, _ *idem.AutoAck[int]) error { return write(ctx) }
	r := &reportingTest{TB: t}
	var wg sync.WaitGroup
	wg.Go(func() { idemtest.TestHandler(r, runner, handle, idemtest.NewDelivery("order-7", 500), count) })
	wg.Wait()
	return r.report.String()
}

func newBillingStore(t *testing.T, db *sql.DB, dialect Dialect) *Store {
	store := New(db, dialect)
	require.NoError(t, store.Migrate(t.Context()))
	require.NoError(t, execScript(t.Context(), db, "CREATE TABLE bills (cents int)"))
	return store
}

func TestTestHandlerOnDatabaseSQL(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		db, wantReport := d.open(t), secondRow
		runner := newBillingStore(t, db, d.dialect).InSQLTx(nil)
		assert.Empty(t, handlerReport(t, db, "bills", runner, func(ctx context.Context) error {
			return execScript(ctx, DB(ctx, db), insertBill)
		}))

		if d.name == "SQLite" { // its one writer is the transaction, so the other write times out
			db = openFile(t, filepath.Join(t.TempDir(), "bills.db"), url.Values{"_busy_timeout": {"100"}, "_journal_mode": {"wal"}})
			runner, wantReport = newBillingStore(t, db, d.dialect).InSQLTx(nil), "a write outside the transaction may have waited"
		}
		assert.Contains(t, handlerReport(t, db, "bills", runner, func(ctx context.Context) error {
			return execScript(ctx, db, insertBill)
		}), wantReport)
	})
}

func TestTestHandlerOnGORM(t *testing.T) {
	t.Parallel()
	type bill struct{ Cents int }
	type ormKey struct{}
	for _, prepare := range []bool{false, true} {
		db := openPostgres(t)
		orm, err := gorm.Open(postgres.New(postgres.Config{Conn: db}), &gorm.Config{PrepareStmt: prepare})
		require.NoError(t, err)
		runner := newBillingStore(t, db, PostgreSQL).InTx(func(ctx context.Context, work func(context.Context, Tx) error) error {
			return orm.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
				return work(context.WithValue(ctx, ormKey{}, tx), tx.Statement.ConnPool)
			})
		})
		events := migratedOutbox(t, db, PostgreSQL).Enqueuer(db)

		assert.Empty(t, handlerReport(t, db, "bills", runner, func(ctx context.Context) error {
			return ctx.Value(ormKey{}).(*gorm.DB).Create(&bill{500}).Error
		}))
		assert.Empty(t, handlerReport(t, db, "idem_outbox", runner, func(ctx context.Context) error {
			return events.Enqueue(ctx, idemoutbox.Message{Topic: "billed"})
		}))
		assert.Contains(t, handlerReport(t, db, "bills", runner, func(ctx context.Context) error {
			return orm.WithContext(ctx).Create(&bill{500}).Error
		}), secondRow)
	}
}

func TestTestHandlerOnPgstore(t *testing.T) {
	t.Parallel()
	db := openPostgres(t)
	newBillingStore(t, db, PostgreSQL) // pgstore has the same table
	var schema string
	require.NoError(t, db.QueryRowContext(t.Context(), "SELECT current_schema()").Scan(&schema))
	config, err := pgxpool.ParseConfig(testkit.Postgres.URL())
	require.NoError(t, err)
	config.ConnConfig.RuntimeParams["search_path"] = schema
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer pool.Close()
	runner := pgstore.New(pool, pgstore.WithSchema(schema)).InTx(pgx.TxOptions{})

	assert.Empty(t, handlerReport(t, db, "bills", runner, func(ctx context.Context) error {
		_, err := pgstore.DB(ctx, pool).Exec(ctx, insertBill)
		return err
	}))
	assert.Contains(t, handlerReport(t, db, "bills", runner, func(ctx context.Context) error {
		_, err := pool.Exec(ctx, insertBill)
		return err
	}), secondRow)
}
