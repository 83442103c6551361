// These are the tests of sqlstore on real databases. They are a module of their own, so that
// sqlstore's users get neither these drivers nor their version of Go.
package sqlstore_test

import (
	"context"
	"database/sql"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/idemstore/sqlstore/internal/testhook"
	"github.com/idem-go/idem/internal/testkit"
)

const long = time.Hour

var errWork = errors.New("the work's own error")

// Parts of errors that sqlstore doesn't export.
const (
	textEnded  = "the transaction ended before the work did"
	textNested = "a Run inside the work of another one"
	textNoTx   = "this is a pool or a connection, not a transaction"
	textUnused = "the function given to InTx didn't call the work"
)

type plainKey struct{}

// plain begins transactions of database/sql, as its users would.
func plain(db *sql.DB) Begin {
	return func(ctx context.Context, work func(context.Context, Tx) error) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if err := work(context.WithValue(ctx, plainKey{}, tx), tx); err != nil {
			return err
		}
		return tx.Commit()
	}
}

// app is a service that takes payments.
type app struct {
	*Store
	idemstore.Runner
	t       testing.TB
	db      *sql.DB
	dialect Dialect
}

func newApp(t *testing.T, d database) *app {
	t.Helper()
	return newAppOn(t, d.open(t), d.dialect)
}

func newAppOn(t testing.TB, db *sql.DB, dialect Dialect) *app {
	t.Helper()
	a := &app{Store: New(db, dialect), t: t, db: db, dialect: dialect}
	require.NoError(t, a.Migrate(t.Context()))
	a.Runner = a.InTx(plain(db))
	a.must("CREATE TABLE IF NOT EXISTS payments (note varchar(20))")
	return a
}

// replica returns the same service in another process: it shares the database alone.
func (a *app) replica() *app {
	s := New(a.db, a.dialect)
	return &app{Store: s, Runner: s.InTx(plain(a.db)), t: a.t, db: a.db, dialect: a.dialect}
}

func (a *app) sweep(ctx context.Context) (int64, error) { return testhook.Sweep(ctx, a.Store) }

func (a *app) must(text string) {
	a.t.Helper()
	_, err := a.db.ExecContext(context.Background(), text)
	require.NoError(a.t, err)
}

func (a *app) count(from string) (n int) {
	a.t.Helper()
	require.NoError(a.t, a.db.QueryRowContext(context.Background(), "SELECT count(*) FROM "+from).Scan(&n))
	return n
}

func (a *app) payments() int { a.t.Helper(); return a.count("payments") }

// sql runs a text in the transaction of the work.
func (a *app) sql(ctx context.Context, text string) error {
	_, err := ctx.Value(plainKey{}).(*sql.Tx).ExecContext(ctx, text)
	return err
}

// pay is the usual work.
func (a *app) pay(ctx context.Context) ([]byte, error) {
	return []byte("paid"), a.sql(ctx, "INSERT INTO payments VALUES ('x')")
}

// run runs work for the claim of that name.
func (a *app) run(name string, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	ctx, cancel := context.WithTimeout(a.t.Context(), testkit.Patience)
	defer cancel()
	return a.Run(ctx, claimOf(name), long, work)
}

func claimOf(name string) idemstore.Claim {
	return idemstore.Claim{ID: idemstore.NewID("test", name), Fingerprint: idemstore.NewFingerprint(1, []byte(name))}
}

// first expects that work is done now, and again that it was done before.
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
