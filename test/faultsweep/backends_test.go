package faultsweep

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"database/sql"
	"encoding/base64"
	"fmt"
	"net/url"
	"os"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemstore/redisstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/servers"
)

var backends = map[string]func(*testing.T) *backend{
	"pgstore": func(t *testing.T) *backend { return openPostgres(t, "") },
	"pgx":     func(t *testing.T) *backend { return openPostgres(t, "pgx") },
	"pq":      func(t *testing.T) *backend { return openPostgres(t, "postgres") },
	"mysql":   openMySQL,
	"redis":   openRedis,
}

// backend is a store with its driver and server.
type backend struct {
	addr    string
	connect func(t *testing.T, addr string) *client

	// These reach the server without faults. They are nil for Redis.
	admin  *sql.DB
	direct *sqlstore.Store
}

// client is a store on a pool of its own. With Redis it has only store and close.
type client struct {
	store idemstore.Store
	close func()

	inTx    idemstore.Runner
	exec    func(ctx context.Context, statement string) error // in the transaction of ctx
	enqueue func(ctx context.Context, outbox string, m idemoutbox.Message) error
	outbox  func(name string) idemoutbox.Store
}

func newSchemaName() string { return "idem_sweep_" + strings.ToLower(rand.Text()) }

// openPostgres uses pgstore if driver is empty.
func openPostgres(t *testing.T, driver string) *backend {
	server, err := url.Parse(cmp.Or(os.Getenv("IDEM_POSTGRES_DSN"), "postgres://postgres:postgres@127.0.0.1:5432/test?sslmode=disable"))
	require.NoError(t, err)
	owner := openDB(t, "pgx", server.String())
	if err := owner.PingContext(t.Context()); err != nil {
		servers.Missing(t, "PostgreSQL", "IDEM_POSTGRES_DSN", server.Host, err)
	}
	schema, password := newSchemaName(), rand.Text() // the role has the schema's name
	mustExec(t, owner, fmt.Sprintf("CREATE ROLE %[1]s LOGIN PASSWORD '%[2]s'; CREATE SCHEMA AUTHORIZATION %[1]s", schema, cheapVerifier(t, password, driver)))
	t.Cleanup(func() { mustExec(t, owner, fmt.Sprintf("DROP SCHEMA %[1]s CASCADE; DROP ROLE %[1]s", schema)) })
	mustExec(t, owner, fmt.Sprintf("ALTER ROLE %[1]s SET search_path = %[1]s", schema)) // or Migrate may find tables in public
	dsn := func(addr string) string {
		u := *server
		u.Host, u.User = addr, url.UserPassword(schema, password)
		return u.String()
	}
	b := &backend{addr: server.Host, admin: openDB(t, "pgx", dsn(server.Host))}
	b.migrate(t, sqlstore.PostgreSQL)
	b.connect = func(t *testing.T, addr string) *client {
		if driver == "" {
			return newPgxClient(t, dsn(addr), schema)
		}
		return newSQLClient(openDB(t, driver, dsn(addr)), sqlstore.PostgreSQL)
	}
	return b
}

// cheapVerifier returns a SCRAM verifier with as few iterations as the driver accepts. With the
// usual 4,096, logging in would take most of the sweep's time.
func cheapVerifier(t *testing.T, password, driver string) string {
	iterations, salt := 1, []byte(rand.Text())
	if driver == "postgres" {
		iterations = 1000
	}
	salted, err := pbkdf2.Key(sha256.New, password, salt, iterations, sha256.Size)
	require.NoError(t, err)
	key := func(name string) []byte {
		mac := hmac.New(sha256.New, salted)
		mac.Write([]byte(name))
		return mac.Sum(nil)
	}
	stored, encode := sha256.Sum256(key("Client Key")), base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", iterations, encode(salt), encode(stored[:]), encode(key("Server Key")))
}

func openMySQL(t *testing.T) *backend {
	require.NoError(t, mysql.SetLogger(&mysql.NopLogger{}))
	config, err := mysql.ParseDSN(cmp.Or(os.Getenv("IDEM_MYSQL_DSN"), "root@tcp(127.0.0.1:3306)/test"))
	require.NoError(t, err)
	server := openDB(t, "mysql", config.FormatDSN())
	if err := server.PingContext(t.Context()); err != nil {
		servers.Missing(t, "MariaDB", "IDEM_MYSQL_DSN", config.Addr, err)
	}
	config.DBName = newSchemaName()
	mustExec(t, server, "CREATE DATABASE "+config.DBName)
	t.Cleanup(func() { mustExec(t, server, "DROP DATABASE "+config.DBName) })
	b := &backend{addr: config.Addr, admin: openDB(t, "mysql", config.FormatDSN())}
	b.migrate(t, sqlstore.MySQL)
	b.connect = func(t *testing.T, addr string) *client {
		proxied := config.Clone()
		proxied.Addr = addr
		return newSQLClient(openDB(t, "mysql", proxied.FormatDSN()), sqlstore.MySQL)
	}
	return b
}

func openRedis(t *testing.T) *backend {
	options, err := redis.ParseURL(cmp.Or(os.Getenv("IDEM_REDIS_URL"), "redis://127.0.0.1:6379/0"))
	require.NoError(t, err)
	b := &backend{addr: options.Addr}
	b.connect = func(_ *testing.T, addr string) *client {
		proxied := *options
		proxied.Addr, proxied.ContextTimeoutEnabled = addr, true
		rdb := redis.NewClient(&proxied)
		return &client{store: redisstore.New(rdb), close: func() { _ = rdb.Close() }}
	}
	c := b.connect(t, b.addr)
	defer c.close()
	if _, _, err := c.store.Lookup(t.Context(), idemstore.ID{}); err != nil {
		servers.Missing(t, "Redis", "IDEM_REDIS_URL", b.addr, err)
	}
	return b
}

func (b *backend) migrate(t *testing.T, dialect sqlstore.Dialect) {
	b.admin.SetMaxOpenConns(4)
	b.admin.SetMaxIdleConns(4)
	b.direct = sqlstore.New(b.admin, dialect, sqlstore.WithLogger(quiet))
	require.NoError(t, b.direct.Migrate(t.Context()))
	require.NoError(t, b.direct.Outbox("any").Migrate(t.Context()))
	mustExec(t, b.admin, "CREATE TABLE payments (id varchar(32))")
}

func newPgxClient(t *testing.T, dsn, schema string) *client {
	pool, err := pgxpool.New(t.Context(), dsn)
	require.NoError(t, err)
	store := pgstore.New(pool, pgstore.WithSchema(schema), pgstore.WithCallTimeout(callTimeout), pgstore.WithLogger(quiet))
	return &client{
		store: store,
		close: pool.Close,
		inTx:  store.InTx(pgx.TxOptions{}),
		exec: func(ctx context.Context, statement string) error {
			_, err := pgstore.DB(ctx, pool).Exec(ctx, statement)
			return err
		},
		enqueue: func(ctx context.Context, outbox string, m idemoutbox.Message) error {
			tx, _ := pgstore.Tx(ctx, pool)
			return store.Outbox(outbox).Enqueue(ctx, tx, m)
		},
		outbox: func(name string) idemoutbox.Store { return store.Outbox(name) },
	}
}

func newSQLClient(db *sql.DB, dialect sqlstore.Dialect) *client {
	store := sqlstore.New(db, dialect, sqlstore.WithCallTimeout(callTimeout), sqlstore.WithLogger(quiet))
	return &client{
		store: store,
		close: func() { _ = db.Close() },
		inTx:  store.InSQLTx(nil),
		exec: func(ctx context.Context, statement string) error {
			_, err := sqlstore.DB(ctx, db).ExecContext(ctx, statement)
			return err
		},
		enqueue: func(ctx context.Context, outbox string, m idemoutbox.Message) error {
			return store.Outbox(outbox).Enqueue(ctx, sqlstore.DB(ctx, db), m)
		},
		outbox: func(name string) idemoutbox.Store { return store.Outbox(name) },
	}
}

func openDB(t *testing.T, driver, dsn string) *sql.DB {
	db, err := sql.Open(driver, dsn)
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

func mustExec(t *testing.T, db *sql.DB, statement string) {
	_, err := db.ExecContext(context.Background(), statement)
	require.NoError(t, err)
}
