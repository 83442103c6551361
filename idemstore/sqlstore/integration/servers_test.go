package sqlstore_test

import (
	"context"
	"database/sql"
	"fmt"
	"net"
	"net/url"
	"path/filepath"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"

	"github.com/idem-go/idem/idemstore/internal/sqltest"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

const poolSize = 6

func TestMain(m *testing.M) {
	sqltest.LimitParallel(4)
	m.Run()
}

// database is one kind of database, for a test alone.
type database struct {
	name    string
	dialect Dialect
	open    func(t *testing.T) *sql.DB
}

var databases = []database{
	{"PostgreSQL", PostgreSQL, openPostgres},
	{"MariaDB", MySQL, func(t *testing.T) *sql.DB { return openMySQL(t, nil) }},
	{"SQLite", SQLite, openSQLite},
}

// each runs a test on each kind of database.
func each(t *testing.T, test func(t *testing.T, d database)) {
	t.Helper()
	for _, d := range databases {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			test(t, d)
		})
	}
}

// spareSQLite leaves a test that computes much on SQLite to the other tiers than that of the race
// detector, which makes SQLite ten times as slow.
func spareSQLite(t *testing.T, dialect Dialect) {
	if nameOf(dialect) == "SQLite" && testkit.ByTier(false, true, false) {
		t.Skip("runs with -short, and with -tags slow")
	}
}

// openPostgres returns a pool whose tables are in a schema of the test's.
func openPostgres(t *testing.T) *sql.DB { return openPostgresWith(t, func(*pgx.ConnConfig) {}) }

// openPostgresVia connects to the address that route returns for the server's.
func openPostgresVia(t testing.TB, route func(addr string) string) *sql.DB {
	return openPostgresWith(t, func(c *pgx.ConnConfig) {
		addr := route(net.JoinHostPort(c.Host, fmt.Sprint(c.Port)))
		c.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		}
	})
}

func openPostgresWith(t testing.TB, change func(*pgx.ConnConfig)) *sql.DB {
	schema, dsn := testkit.PostgresSchema(t)
	config, err := pgx.ParseConfig(dsn)
	require.NoError(t, err)
	config.RuntimeParams["application_name"] = schema
	change(config)
	return closed(t, stdlib.OpenDB(*config))
}

// openMySQL returns a pool on a database of the test's.
func openMySQL(t testing.TB, change func(*mysql.Config)) *sql.DB {
	_, dsn := testkit.MySQLDatabase(t)
	config, err := mysql.ParseDSN(dsn)
	require.NoError(t, err)
	if change != nil {
		change(config)
	}
	connector, err := mysql.NewConnector(config)
	require.NoError(t, err)
	return closed(t, sql.OpenDB(connector))
}

func openSQLite(t *testing.T) *sql.DB {
	return openFile(t, filepath.Join(t.TempDir(), "test.db"), url.Values{"_busy_timeout": {"30000"}, "_journal_mode": {"wal"}})
}

func openFile(t testing.TB, path string, params url.Values) *sql.DB {
	db, err := sql.Open("sqlite", "file:"+path+"?_pragma=synchronous(off)&"+params.Encode())
	require.NoError(t, err)
	// Close doesn't wait for a deletion of expired claims, which could create files in a folder that is
	// being removed.
	t.Cleanup(func() {
		testkit.Eventually(t, "the file is closed", func() bool { return db.Stats().OpenConnections == 0 })
	})
	return closed(t, db)
}

// scratch makes a place for a test, and removes it in the end.
func scratch(t testing.TB, admin *sql.DB, create, drop string) {
	_, err := admin.ExecContext(t.Context(), create)
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := admin.ExecContext(context.Background(), drop)
		require.NoError(t, err)
	})
}

func closed(t testing.TB, db *sql.DB) *sql.DB {
	db.SetMaxOpenConns(poolSize)
	db.SetMaxIdleConns(poolSize) // of the default 2, most would be opened anew each time
	t.Cleanup(func() { _ = db.Close() })
	return db
}
