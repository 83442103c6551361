package compat

import (
	"context"
	"database/sql"
	"path/filepath"
	"regexp"
	"testing"

	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

// database is a store on an empty database of one test.
type database struct {
	db      *sql.DB
	schema  string
	literal string // an expression that spells the column $0 as an SQL literal
	store   idemstore.Store
	inTx    idemstore.Runner
	migrate func(context.Context) error
	first   func(idem.Identity) bool // commits a call of First

	inLayout func(idemstore.ClaimLayout) database // another store on the same table

	outbox       outbox
	outboxSchema string
	enqueue      func(idemoutbox.Message) // commits a call of Enqueue
}

var databases = map[string]func(*testing.T) database{
	"pgstore": openPgstore, "sqlstore-postgres": openPostgres, "sqlstore-mysql": openMySQL, "sqlstore-sqlite": openSQLite,
}

func eachDatabase(t *testing.T, test func(t *testing.T, name string, open func(*testing.T) database)) {
	for name, open := range databases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, name, open)
		})
	}
}

const (
	postgresLiteral = `quote_nullable($0)`
	sqliteLiteral   = `quote($0)`
	// Only what consists of digits and the punctuation of a time is not spelled in hexadecimal.
	mysqlLiteral = `if($0 IS NULL OR hex(concat($0)) RLIKE '^(3[0-9A]|2[0DE])+$', quote(convert($0 USING ascii)), concat('x', quote(hex($0))))`
)

// spell returns an expression that spells the columns of a row as SQL literals.
func (d database) spell(columns string) string {
	return "concat_ws(', ', " + regexp.MustCompile(`\w+`).ReplaceAllString(columns, d.literal) + ")"
}

func (d database) texts(t *testing.T, query string) (texts []string) {
	rows, err := d.db.Query(query)
	require.NoError(t, err)
	defer rows.Close()
	for rows.Next() {
		var text string
		require.NoError(t, rows.Scan(&text))
		texts = append(texts, text)
	}
	require.NoError(t, rows.Err())
	return texts
}

func (d database) insert(t *testing.T, into string, rows []string) {
	for _, row := range rows {
		_, err := d.db.Exec("INSERT INTO " + into + " VALUES (" + row + ")")
		require.NoError(t, err)
	}
}

func openPgstore(t *testing.T) database {
	schema, dsn := testkit.PostgresSchema(t)
	pool, err := pgxpool.New(context.Background(), dsn)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	return newPgstore(t, openDB(t, "pgx", dsn), pool, schema)
}

func newPgstore(t *testing.T, db *sql.DB, pool *pgxpool.Pool, schema string, opts ...pgstore.Option) database {
	store := pgstore.New(pool, append(opts, pgstore.WithSchema(schema), pgstore.WithWindow(keep))...)
	outbox := store.Outbox("billing")
	return database{
		db: db, schema: pgstore.Schema, literal: postgresLiteral,
		store: store, inTx: store.InTx(pgx.TxOptions{}), migrate: store.Migrate,
		outbox: outbox, outboxSchema: pgstore.OutboxSchema,
		inLayout: func(l idemstore.ClaimLayout) database {
			return newPgstore(t, db, pool, schema, pgstore.WithClaimLayout(l))
		},
		enqueue: func(m idemoutbox.Message) {
			require.NoError(t, pgx.BeginFunc(t.Context(), pool, func(tx pgx.Tx) error { return outbox.Enqueue(t.Context(), tx, m) }))
		},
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
	_, dsn := testkit.PostgresSchema(t)
	return openSQLStore(t, openDB(t, "pgx", dsn), sqlstore.PostgreSQL, postgresLiteral)
}

func openMySQL(t *testing.T) database {
	_, dsn := testkit.MySQLDatabase(t)
	return openSQLStore(t, openDB(t, "mysql", dsn), sqlstore.MySQL, mysqlLiteral)
}

func openSQLite(t *testing.T) database {
	db := openDB(t, "sqlite", filepath.Join(testkit.SQLiteDir(t), "db")+"?_busy_timeout=10000&_journal_mode=wal&_pragma=synchronous(off)")
	return openSQLStore(t, db, sqlstore.SQLite, sqliteLiteral)
}

func openSQLStore(t *testing.T, db *sql.DB, dialect sqlstore.Dialect, literal string, opts ...sqlstore.Option) database {
	store := sqlstore.New(db, dialect, append(opts, sqlstore.WithWindow(keep))...)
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
	outbox := store.Outbox("billing")
	return database{
		db: db, schema: dialect.Schema(), literal: literal,
		store: store, inTx: store.InTx(begin), migrate: store.Migrate,
		outbox: outbox, outboxSchema: dialect.OutboxSchema(),
		inLayout: func(l idemstore.ClaimLayout) database {
			return openSQLStore(t, db, dialect, literal, sqlstore.WithClaimLayout(l))
		},
		enqueue: func(m idemoutbox.Message) {
			require.NoError(t, begin(t.Context(), func(ctx context.Context, tx sqlstore.Tx) error { return outbox.Enqueue(ctx, tx, m) }))
		},
		first: func(id idem.Identity) (first bool) {
			require.NoError(t, begin(t.Context(), func(ctx context.Context, tx sqlstore.Tx) (err error) {
				first, err = store.First(ctx, tx, "billing", id)
				return err
			}))
			return first
		},
	}
}

func openDB(t *testing.T, driver, dsn string) *sql.DB {
	db, err := sql.Open(driver, dsn)
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}
