package integration

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"

	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/servers"
)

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

func newName() string { return "idem_" + strings.ToLower(rand.Text()[:12]) }

// openPostgres returns a pool whose tables are in a schema of the test's.
func openPostgres(t *testing.T) *sql.DB { return openPostgresWith(t, func(*pgx.ConnConfig) {}) }

func postgresDSN() string {
	return cmp.Or(os.Getenv("IDEM_POSTGRES_DSN"), "postgres://postgres:postgres@127.0.0.1:5432/test?sslmode=disable")
}

func openPostgresWith(t testing.TB, change func(*pgx.ConnConfig)) *sql.DB {
	config, err := pgx.ParseConfig(postgresDSN())
	require.NoError(t, err)
	admin := stdlib.OpenDB(*config)
	if err := admin.PingContext(t.Context()); err != nil {
		servers.Missing(t, "PostgreSQL", "IDEM_POSTGRES_DSN", fmt.Sprint(config.Host, ":", config.Port), err)
	}
	schema := newName()
	config.RuntimeParams["search_path"], config.RuntimeParams["application_name"] = schema, schema
	scratch(t, admin, "CREATE SCHEMA "+schema, "DROP SCHEMA "+schema+" CASCADE")
	config = config.Copy()
	change(config)
	return closed(t, stdlib.OpenDB(*config))
}

// openMySQL returns a pool on a database of the test's.
func openMySQL(t testing.TB, change func(*mysql.Config)) *sql.DB {
	config, err := mysql.ParseDSN(cmp.Or(os.Getenv("IDEM_MYSQL_DSN"), "root@tcp(127.0.0.1:3306)/test"))
	require.NoError(t, err)
	open := func() *sql.DB {
		connector, err := mysql.NewConnector(config)
		require.NoError(t, err)
		return sql.OpenDB(connector)
	}
	admin := open()
	if err := admin.PingContext(t.Context()); err != nil {
		servers.Missing(t, "MariaDB", "IDEM_MYSQL_DSN", config.Addr, err)
	}
	config.DBName = newName()
	scratch(t, admin, "CREATE DATABASE "+config.DBName, "DROP DATABASE "+config.DBName)
	if change != nil {
		change(config)
	}
	return closed(t, open())
}

func openSQLite(t *testing.T) *sql.DB {
	return openFile(t, filepath.Join(t.TempDir(), "test.db"), url.Values{"_busy_timeout": {"30000"}, "_journal_mode": {"wal"}})
}

func openFile(t testing.TB, path string, params url.Values) *sql.DB {
	db, err := sql.Open("sqlite", "file:"+path+"?"+params.Encode())
	require.NoError(t, err)
	// Close doesn't wait for a deletion of expired claims, which could create files in a folder that is
	// being removed.
	t.Cleanup(func() {
		for end := time.Now().Add(10 * time.Second); db.Stats().OpenConnections > 0 && time.Now().Before(end); {
			time.Sleep(time.Millisecond)
		}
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
		require.NoError(t, admin.Close())
	})
}

func closed(t testing.TB, db *sql.DB) *sql.DB {
	db.SetMaxIdleConns(20) // of the default 2, most would be opened anew each time
	t.Cleanup(func() { _ = db.Close() })
	return db
}
