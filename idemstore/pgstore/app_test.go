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
	return newAppAt(t, testkit.Postgres.URL(), pgtest.Schema(t), change...)
}

func newAppAt(t testing.TB, dsn, schema string, change ...func(*pgxpool.Config)) *app {
	t.Helper()
	a := &app{t: t, admin: pgtest.Pool(t, dsn, pgtest.Param("search_path", schema))}
	require.NoError(t, New(a.admin, WithSchema(schema)).Migrate(t.Context()))
	a.exec("CREATE TABLE payments (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, note text)")
	a.Store = New(pgtest.Pool(t, dsn, change...), WithSchema(schema))
	a.Runner = a.InTx(pgx.TxOptions{})
	return a
}

// exec runs SQL on a connection that isn't the service's.
func (a *app) exec(sql string, args ...any) {
	a.t.Helper()
	_, err := a.admin.Exec(context.Background(), sql, args...)
	require.NoError(a.t, err)
}

func (a *app) count(from string, args ...any) (n int) {
	a.t.Helper()
	require.NoError(a.t, a.admin.QueryRow(context.Background(), "SELECT count(*) FROM "+from, args...).Scan(&n))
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
