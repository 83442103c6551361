// Package pgtest gives tests what they need of PostgreSQL: a schema of their own, a proxy
// that counts round trips and cuts connections, a pgbouncer, and a server to stop and start.
package pgtest

import (
	"context"
	"net"
	"strconv"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib" // for testkit

	"github.com/idem-go/idem/internal/testkit"
)

// Addr returns the host and port of the shared server.
func Addr() string {
	cfg, err := pgx.ParseConfig(testkit.Postgres.URL())
	if err != nil {
		return ""
	}
	return net.JoinHostPort(cfg.Host, strconv.Itoa(int(cfg.Port)))
}

// Schema creates a schema on the shared server until the test ends, and returns its name.
func Schema(t testing.TB) string {
	t.Helper()
	schema, _ := testkit.PostgresSchema(t)
	return schema
}

// Pool opens a pool of at most 6 connections and closes it after the test. The functions
// may change its configuration.
func Pool(t testing.TB, dsn string, change ...func(*pgxpool.Config)) *pgxpool.Pool {
	t.Helper()
	cfg, err := pgxpool.ParseConfig(dsn)
	if err != nil {
		t.Fatal(err)
	}
	cfg.MaxConns = 6
	for _, f := range change {
		f(cfg)
	}
	pool, err := pgxpool.NewWithConfig(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	return pool
}

// Param sets a parameter of the pool's sessions.
func Param(name, value string) func(*pgxpool.Config) {
	return func(cfg *pgxpool.Config) { cfg.ConnConfig.RuntimeParams[name] = value }
}

// Mode sets the exec mode.
func Mode(mode pgx.QueryExecMode) func(*pgxpool.Config) {
	return func(cfg *pgxpool.Config) { cfg.ConnConfig.DefaultQueryExecMode = mode }
}

// MaxConns bounds the pool.
func MaxConns(n int32) func(*pgxpool.Config) {
	return func(cfg *pgxpool.Config) { cfg.MaxConns = n }
}

// via sends the pool's connections to a port of this machine.
func via(port uint16) func(*pgxpool.Config) {
	return func(cfg *pgxpool.Config) {
		cfg.ConnConfig.Host, cfg.ConnConfig.Port, cfg.ConnConfig.Fallbacks = "127.0.0.1", port, nil
	}
}

// Modes are the exec modes of pgx.
func Modes() []pgx.QueryExecMode {
	return []pgx.QueryExecMode{
		pgx.QueryExecModeCacheStatement, pgx.QueryExecModeCacheDescribe, pgx.QueryExecModeDescribeExec,
		pgx.QueryExecModeExec, pgx.QueryExecModeSimpleProtocol,
	}
}
