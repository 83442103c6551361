package compat

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/servers"
)

// database is a store on an empty database of one test.
type database struct {
	db       *sql.DB
	schema   string
	literals string // an expression that spells a row of idem_claims as SQL literals
	store    idemstore.Store
	inTx     idemstore.Runner
	migrate  func(context.Context) error
	first    func(idem.Identity) bool // commits a call of First
}

const (
	postgresLiterals = `format('%L, %L, %L, %L, %L, %L', id, token, fingerprint, done, result, expires_at)`
	mysqlLiterals    = `concat('x', quote(hex(id)), ', x', quote(hex(token)), ', x', quote(hex(fingerprint)), ', ', done, ', ',
		if(result IS NULL, 'NULL', concat('x', quote(hex(result)))), ', ', quote(expires_at))`
	sqliteLiterals = `concat_ws(', ', quote(id), quote(token), quote(fingerprint), quote(done), quote(result), quote(expires_at))`
)

func openPgstore(t *testing.T) database {
	pool, db, schema := newPostgresSchema(t)
	store := pgstore.New(pool, pgstore.WithSchema(schema), pgstore.WithWindow(keep))
	return database{
		db: db, schema: pgstore.Schema, literals: postgresLiterals,
		store: store, inTx: store.InTx(pgx.TxOptions{}), migrate: store.Migrate,
		first: func(id idem.Identity) (first bool) {
			require.NoError(t, pgx.BeginFunc(t.Context(), pool, func(tx pgx.Tx) (err error) {
				first, err = store.First(t.Context(), tx, "billing", id)
				return err
			}))
			return first
		},
	}
}

func openPostgres(t *testing.T) database {
	_, db, _ := newPostgresSchema(t)
	return openSQLStore(t, db, sqlstore.PostgreSQL, postgresLiterals)
}

func openMySQL(t *testing.T) database {
	config, err := mysql.ParseDSN(cmp.Or(os.Getenv("IDEM_MYSQL_DSN"), "root@tcp(127.0.0.1:3306)/test"))
	require.NoError(t, err)
	admin := openDB(t, "mysql", config.FormatDSN())
	if err := admin.PingContext(t.Context()); err != nil {
		servers.Missing(t, "MySQL", "IDEM_MYSQL_DSN", config.Addr, err)
	}
	config.DBName = uniqueName()
	createForTest(t, admin, "CREATE DATABASE "+config.DBName, "DROP DATABASE "+config.DBName)
	return openSQLStore(t, openDB(t, "mysql", config.FormatDSN()), sqlstore.MySQL, mysqlLiterals)
}

func openSQLite(t *testing.T) database {
	db := openDB(t, "sqlite", filepath.Join(t.TempDir(), "db")+"?_busy_timeout=10000&_journal_mode=wal")
	return openSQLStore(t, db, sqlstore.SQLite, sqliteLiterals)
}

func openSQLStore(t *testing.T, db *sql.DB, dialect sqlstore.Dialect, literals string) database {
	store := sqlstore.New(db, dialect, sqlstore.WithWindow(keep))
	begin := func(ctx context.Context, work func(context.Context, sqlstore.Tx) error) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if err := work(ctx, tx); err != nil {
			return err
		}
		return tx.Commit()
	}
	return database{
		db: db, schema: dialect.Schema(), literals: literals,
		store: store, inTx: store.InTx(begin), migrate: store.Migrate,
		first: func(id idem.Identity) (first bool) {
			require.NoError(t, begin(t.Context(), func(ctx context.Context, tx sqlstore.Tx) (err error) {
				first, err = store.First(ctx, tx, "billing", id)
				return err
			}))
			return first
		},
	}
}

func newPostgresSchema(t *testing.T) (pool *pgxpool.Pool, db *sql.DB, schema string) {
	config, err := pgxpool.ParseConfig(cmp.Or(os.Getenv("IDEM_POSTGRES_DSN"), "postgres://postgres:postgres@127.0.0.1:5432/test?sslmode=disable"))
	require.NoError(t, err)
	schema = uniqueName()
	config.ConnConfig.RuntimeParams["search_path"] = schema
	pool, err = pgxpool.NewWithConfig(context.Background(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	if err := pool.Ping(t.Context()); err != nil {
		servers.Missing(t, "PostgreSQL", "IDEM_POSTGRES_DSN", config.ConnConfig.Host, err)
	}
	db = openDB(t, "pgx", stdlib.RegisterConnConfig(config.ConnConfig))
	createForTest(t, db, "CREATE SCHEMA "+schema, "DROP SCHEMA "+schema+" CASCADE")
	return pool, db, schema
}

func uniqueName() string { return "compat_" + strings.ToLower(rand.Text()) }

func openDB(t *testing.T, driver, dsn string) *sql.DB {
	db, err := sql.Open(driver, dsn)
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

func createForTest(t *testing.T, db *sql.DB, create, drop string) {
	_, err := db.Exec(create)
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := db.Exec(drop)
		assert.NoError(t, err)
	})
}
