package main

import (
	"bytes"
	"context"
	"database/sql"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/redisstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

// database is an empty schema of a test's own, with a shell that is set up for it.
type database struct {
	shell
	kind   string
	url    string
	schema string // empty on SQLite
	db     *sql.DB
	store  *sqlstore.Store
}

func newDatabase(t *testing.T, kind, storeURL, schema string, db *sql.DB) *database {
	t.Cleanup(func() { _ = db.Close() })
	return &database{
		shell: shell{env: []string{"IDEM_STORE=" + storeURL}}, kind: kind, url: storeURL, schema: schema, db: db,
		store: sqlstore.New(db, dialects[kind], sqlstore.WithSchema(schema)),
	}
}

func (d *database) exec(t *testing.T, statement string) {
	t.Helper()
	_, err := d.db.ExecContext(context.WithoutCancel(t.Context()), statement)
	require.NoError(t, err, statement)
}

func (d *database) table(name string) string {
	if d.schema == "" {
		return name
	}
	return d.schema + "." + name
}

func (d *database) migrated(t *testing.T) *database {
	require.NoError(t, d.store.Migrate(t.Context()))
	require.NoError(t, d.store.Outbox("events").Migrate(t.Context()))
	return d
}

func mustParseURL(t *testing.T, text string) *url.URL {
	parsed, err := url.Parse(text)
	require.NoError(t, err)
	return parsed
}

// newPostgres leaves the schema out of the URL, so that the command needs --schema.
func newPostgres(t *testing.T) *database {
	schema, _ := testkit.PostgresSchema(t)
	db, err := sql.Open("pgx", testkit.Postgres.URL())
	require.NoError(t, err)
	d := newDatabase(t, "postgres", testkit.Postgres.URL(), schema, db)
	d.args = []string{"--schema", schema}
	return d
}

func newMySQL(t *testing.T) *database {
	name, dsn := testkit.MySQLDatabase(t)
	config, err := mysql.ParseDSN(dsn)
	require.NoError(t, err)
	db, err := sql.Open("mysql", testkit.MySQL.URL())
	require.NoError(t, err)
	storeURL := url.URL{Scheme: "mysql", User: url.UserPassword(config.User, config.Passwd), Host: config.Addr, Path: name}
	return newDatabase(t, "mysql", storeURL.String(), name, db)
}

func newSQLite(t *testing.T) *database {
	file := filepath.Join(testkit.SQLiteDir(t), "shop #1?.db")
	db, err := openSQLite(file, true)
	require.NoError(t, err)
	d := newDatabase(t, "sqlite", "sqlite:"+file, "", db)
	d.exec(t, "PRAGMA user_version = 1")
	require.FileExists(t, file)
	return d
}

var databases = map[string]func(*testing.T) *database{"postgres": newPostgres, "mysql": newMySQL, "sqlite": newSQLite}

func eachDatabase(t *testing.T, test func(*testing.T, *database)) {
	t.Parallel()
	for name, open := range databases {
		t.Run(name, func(t *testing.T) { test(t, open(t)) })
	}
}

func eachStore(t *testing.T, test func(*testing.T, shell, idemstore.Inspector)) {
	eachDatabase(t, func(t *testing.T, d *database) { test(t, d.shell, d.migrated(t).store) })
	t.Run("redis", func(t *testing.T) {
		client := startRedis(t)
		test(t, shell{env: []string{"IDEM_STORE=redis://" + client.Options().Addr}}, redisstore.New(client))
	})
}

// startServer runs a program of the test's own on a free port, and returns its address. If another
// process takes the port first, it tries a new one.
func startServer(t *testing.T, program, ready string, args func(port string) []string) string {
	path := testkit.Program(t, program)
	var log []byte
	for range 5 {
		port := testkit.FreePort(t)
		cmd := exec.Command(path, args(port)...)
		cmd.Dir = t.TempDir()
		out, err := os.Create(filepath.Join(cmd.Dir, "log"))
		require.NoError(t, err)
		cmd.Stdout, cmd.Stderr = out, out
		require.NoError(t, cmd.Start())
		alive, exited := context.WithCancel(context.Background())
		go func() { _, _ = cmd.Wait(), out.Close(); exited() }()
		t.Cleanup(func() { _ = cmd.Process.Kill(); <-alive.Done() })
		testkit.Eventually(t, program+" is to start", func() bool {
			log, _ = os.ReadFile(out.Name())
			return bytes.Contains(log, []byte(ready)) || alive.Err() != nil
		})
		if alive.Err() == nil {
			return "127.0.0.1:" + port
		}
	}
	require.FailNow(t, program+" doesn't start", "%s", log)
	return ""
}

// startRedis is for tests that list all keys, or change the server's settings.
func startRedis(t *testing.T, args ...string) *redis.Client {
	addr := startServer(t, "redis-server", "Ready to accept connections", func(port string) []string {
		return append([]string{"--bind", "127.0.0.1", "--port", port, "--save", ""}, args...)
	})
	client := redis.NewClient(&redis.Options{Addr: addr, ReadTimeout: testkit.Patience})
	t.Cleanup(func() { _ = client.Close() })
	return client
}
