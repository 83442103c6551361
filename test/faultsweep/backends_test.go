package faultsweep

import (
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"database/sql"
	"encoding/base64"
	"errors"
	"fmt"
	"net/url"
	"testing"
	"time"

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
	"github.com/idem-go/idem/internal/testkit"
)

var backends = map[string]func(*testing.T) *backend{
	"pgstore": func(t *testing.T) *backend { return openPostgres(t, "") },
	"pgx":     func(t *testing.T) *backend { return openPostgres(t, "pgx") },
	"pq":      func(t *testing.T) *backend { return openPostgres(t, "postgres") },
	"mysql":   openMySQL,
	"redis":   openRedis,
	"mongodb": openMongoDB,
}

// backend is a store with its driver and server.
type backend struct {
	addr    string
	offers  feature
	connect func(t *testing.T, addr string, timeout time.Duration, layout idemstore.ClaimLayout) *client

	// These reach the server without faults. They are nil for Redis.
	payments func(ctx context.Context, id string) (int64, error)
	commit   func(ctx context.Context, outbox string, msgs ...idemoutbox.Message) error
	direct   func(outbox string) wholeOutbox
}

// feature is what a scenario needs of a backend. Each includes those before it.
type feature int

const (
	claims       feature = iota
	transactions         // with an outbox
	allOfSQL             // batches, ordered claims, and noticing a lost connection whose error the handler hides
)

type wholeOutbox interface {
	idemoutbox.Store
	idemoutbox.Admin
}

// client is a store on a pool of its own. With Redis it has only store and close.
type client struct {
	store idemstore.Store
	close func()

	inTx    idemstore.Runner
	insert  func(ctx context.Context, id string) error // a payment, in the transaction of ctx
	enqueue func(ctx context.Context, outbox string, m idemoutbox.Message) error
	outbox  func(name string) idemoutbox.Store
}

// openPostgres uses pgstore if driver is empty.
func openPostgres(t *testing.T, driver string) *backend {
	server, err := url.Parse(testkit.Postgres.URL())
	require.NoError(t, err)
	owner := openDB(t, "pgx", server.String())
	owner.SetMaxIdleConns(0)
	testkit.Postgres.Require(t, owner.PingContext(t.Context()))
	schema, password := testkit.Name(), rand.Text() // the role has the schema's name
	mustExec(t, owner, fmt.Sprintf("CREATE ROLE %[1]s LOGIN PASSWORD '%[2]s'; CREATE SCHEMA AUTHORIZATION %[1]s", schema, cheapVerifier(t, password, driver)))
	t.Cleanup(func() { mustExec(t, owner, fmt.Sprintf("DROP SCHEMA %[1]s CASCADE; DROP ROLE %[1]s", schema)) })
	mustExec(t, owner, fmt.Sprintf("ALTER ROLE %[1]s SET search_path = %[1]s", schema)) // or Migrate may find tables in public
	dsn := func(addr string) string {
		u := *server
		u.Host, u.User = addr, url.UserPassword(schema, password)
		return u.String()
	}
	b := newSQLBackend(t, server.Host, openDB(t, "pgx", dsn(server.Host)), sqlstore.PostgreSQL)
	b.connect = func(t *testing.T, addr string, timeout time.Duration, layout idemstore.ClaimLayout) *client {
		if driver == "" {
			return newPgxClient(t, dsn(addr), schema, timeout, layout)
		}
		return newSQLClient(openDB(t, driver, dsn(addr)), sqlstore.PostgreSQL, timeout, layout)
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
	_, dsn := testkit.MySQLDatabase(t)
	config, err := mysql.ParseDSN(dsn)
	require.NoError(t, err)
	b := newSQLBackend(t, config.Addr, openDB(t, "mysql", dsn), sqlstore.MySQL)
	b.connect = func(t *testing.T, addr string, timeout time.Duration, layout idemstore.ClaimLayout) *client {
		proxied := config.Clone()
		proxied.Addr = addr
		return newSQLClient(openDB(t, "mysql", proxied.FormatDSN()), sqlstore.MySQL, timeout, layout)
	}
	return b
}

func openRedis(t *testing.T) *backend {
	options, err := redis.ParseURL(testkit.Redis.URL())
	require.NoError(t, err)
	options.DialTimeout, options.ReadTimeout = testkit.Patience, testkit.Patience // each call has a deadline
	b := &backend{addr: options.Addr, offers: claims}
	b.connect = func(_ *testing.T, addr string, _ time.Duration, _ idemstore.ClaimLayout) *client {
		proxied := *options
		proxied.Addr, proxied.ContextTimeoutEnabled = addr, true
		rdb := redis.NewClient(&proxied)
		return &client{store: redisstore.New(rdb), close: func() { _ = rdb.Close() }}
	}
	rdb := redis.NewClient(options)
	defer rdb.Close()
	testkit.Redis.Require(t, rdb.Ping(t.Context()).Err())
	return b
}

func newSQLBackend(t *testing.T, addr string, admin *sql.DB, dialect sqlstore.Dialect) *backend {
	admin.SetMaxOpenConns(3)
	admin.SetMaxIdleConns(3)
	store := sqlstore.New(admin, dialect, sqlstore.WithLogger(quiet))
	require.NoError(t, store.Migrate(t.Context()))
	require.NoError(t, store.Outbox("any").Migrate(t.Context()))
	mustExec(t, admin, "CREATE TABLE payments (id varchar(32))")
	return &backend{
		addr:   addr,
		offers: allOfSQL,
		payments: func(ctx context.Context, id string) (n int64, err error) {
			err = admin.QueryRowContext(ctx, "SELECT count(*) FROM payments WHERE id = '"+id+"'").Scan(&n)
			return n, err
		},
		commit: func(ctx context.Context, outbox string, msgs ...idemoutbox.Message) error {
			tx, err := admin.BeginTx(ctx, nil)
			if err != nil {
				return err
			}
			return errors.Join(store.Outbox(outbox).Enqueue(ctx, tx, msgs...), tx.Commit())
		},
		direct: func(outbox string) wholeOutbox { return store.Outbox(outbox) },
	}
}

func insertPayment(id string) string { return "INSERT INTO payments VALUES ('" + id + "')" }

func newPgxClient(t *testing.T, dsn, schema string, timeout time.Duration, layout idemstore.ClaimLayout) *client {
	pool, err := pgxpool.New(t.Context(), dsn)
	require.NoError(t, err)
	store := pgstore.New(pool, pgstore.WithSchema(schema), pgstore.WithCallTimeout(timeout), pgstore.WithClaimLayout(layout), pgstore.WithLogger(quiet))
	return &client{
		store: store,
		close: pool.Close,
		inTx:  store.InTx(pgx.TxOptions{}),
		insert: func(ctx context.Context, id string) error {
			_, err := pgstore.DB(ctx, pool).Exec(ctx, insertPayment(id))
			return err
		},
		enqueue: func(ctx context.Context, outbox string, m idemoutbox.Message) error {
			tx, _ := pgstore.Tx(ctx, pool)
			return store.Outbox(outbox).Enqueue(ctx, tx, m)
		},
		outbox: func(name string) idemoutbox.Store { return store.Outbox(name) },
	}
}

func newSQLClient(db *sql.DB, dialect sqlstore.Dialect, timeout time.Duration, layout idemstore.ClaimLayout) *client {
	store := sqlstore.New(db, dialect, sqlstore.WithCallTimeout(timeout), sqlstore.WithClaimLayout(layout), sqlstore.WithLogger(quiet))
	return &client{
		store: store,
		close: func() { _ = db.Close() },
		inTx:  store.InSQLTx(nil),
		insert: func(ctx context.Context, id string) error {
			_, err := sqlstore.DB(ctx, db).ExecContext(ctx, insertPayment(id))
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
