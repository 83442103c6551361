package pgstore

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
	"github.com/idem-go/idem/internal/testkit"
)

const long = time.Hour

var errWork = errors.New("the work's own error")

// app is a service that takes payments.
type app struct {
	*Store
	idemstore.Runner
	t     testing.TB
	admin *pgxpool.Pool // not the service's
	runs  atomic.Int64  // of pay
}

// newApp returns an app whose pool is changed by the functions.
func newApp(t testing.TB, change ...func(*pgxpool.Config)) *app {
	t.Helper()
	dsn, schema := testkit.Postgres.URL(), pgtest.Schema(t)
	a := &app{t: t, admin: pgtest.Pool(t, dsn, pgtest.Param("search_path", schema))}
	a.Store = New(pgtest.Pool(t, dsn, change...), WithSchema(schema))
	a.Runner = a.InTx(pgx.TxOptions{})
	require.NoError(t, New(sharedPool, WithSchema(schema)).Migrate(t.Context()))
	a.exec("CREATE TABLE payments (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, note text)")
	return a
}

// inSchema lends a connection of sharedPool whose search path is the app's schema.
func (a *app) inSchema(use func(context.Context, *pgxpool.Conn) error) {
	a.t.Helper()
	ctx := context.Background()
	require.NoError(a.t, sharedPool.AcquireFunc(ctx, func(conn *pgxpool.Conn) error {
		if _, err := conn.Exec(ctx, "SET search_path = "+a.schema); err != nil {
			return err
		}
		return use(ctx, conn)
	}))
}

// exec runs SQL on a connection that isn't the service's.
func (a *app) exec(sql string, args ...any) {
	a.t.Helper()
	a.inSchema(func(ctx context.Context, conn *pgxpool.Conn) error {
		_, err := conn.Exec(ctx, sql, args...)
		return err
	})
}

func (a *app) count(from string, args ...any) (n int) {
	a.t.Helper()
	a.inSchema(func(ctx context.Context, conn *pgxpool.Conn) error {
		return conn.QueryRow(ctx, "SELECT count(*) FROM "+from, args...).Scan(&n)
	})
	return n
}

// await waits until there are n such rows.
func (a *app) await(n int, from string, args ...any) {
	a.t.Helper()
	testkit.Eventually(a.t, fmt.Sprint(n, " rows in ", from), func() bool { return a.count(from, args...) == n })
}

func (a *app) payments() int { a.t.Helper(); return a.count("payments") }
func (a *app) claims() int   { a.t.Helper(); return a.count("idem_claims") }

// sql makes a text without arguments, so that every exec mode needs one round trip for it.
func (a *app) sql(format string) string { return fmt.Sprintf(format, a.schema) }

// pay is the usual work.
func (a *app) pay(ctx context.Context) ([]byte, error) {
	a.runs.Add(1)
	_, err := DB(ctx, a.pool).Exec(ctx, a.sql("INSERT INTO %s.payments (note) VALUES ('x')"))
	return []byte("paid"), err
}

// run runs work for the claim of that name.
func (a *app) run(name string, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	ctx, cancel := context.WithTimeout(a.t.Context(), testkit.Patience)
	defer cancel()
	return a.runIn(ctx, name, work)
}

func (a *app) runIn(ctx context.Context, name string, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	return a.Run(ctx, claimOf(name), long, work)
}

func claimOf(name string) idemstore.Claim {
	return idemstore.Claim{ID: idemstore.NewID("test", name), Fingerprint: idemstore.NewFingerprint(1, []byte(name))}
}

// first expects that work is done now, and again that it isn't.
func (a *app) first(name string, work func(context.Context) ([]byte, error)) {
	a.t.Helper()
	rec, err := a.run(name, work)
	require.NoError(a.t, err)
	require.Nil(a.t, rec, "the work was done before")
}

func (a *app) again(name, result string) {
	a.t.Helper()
	rec, err := a.run(name, a.pay)
	require.NoError(a.t, err)
	require.NotNil(a.t, rec, "the work was done now")
	require.Equal(a.t, result, string(rec.Result))
}
