package sqlstore_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/storetest"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/idemstore/sqlstore/internal/testhook"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

func TestInSQLTx(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		idemtest.TestRunner(t, func(*testing.T) idemstore.Runner { return a.InSQLTx(nil) })
	})
}

// bareTx hides all other methods of what it wraps.
type bareTx struct{ Tx }

// A claim that is committed alone would lose the message.
func TestWrappedPoolsAreRefused(t *testing.T) {
	each(t, func(t *testing.T, d database) {
		a, ctx := newApp(t, d), t.Context()
		conn, err := a.db.Conn(ctx)
		require.NoError(t, err)
		defer conn.Close()
		for _, tx := range []Tx{a.db, bareTx{a.db}, conn, bareTx{conn}} {
			_, err := a.First(ctx, tx, "billing", idem.ID("m"))
			require.ErrorContains(t, err, textNoTx)
			_, err = a.FirstBatch(ctx, tx, "billing", []idem.Identity{idem.ID("m")})
			require.ErrorContains(t, err, textNoTx)
			a.Runner = a.InTx(func(ctx context.Context, work func(context.Context, Tx) error) error { return work(ctx, tx) })
			_, err = a.run("k", a.pay)
			require.ErrorContains(t, err, textNoTx)
		}
		require.NoError(t, execScript(ctx, conn, "BEGIN"))
		for i, tx := range []Tx{conn, bareTx{conn}} {
			first, err := a.First(ctx, tx, "billing", idem.ID("m"))
			require.NoError(t, err)
			assert.Equal(t, i == 0, first)
		}
		require.NoError(t, execScript(ctx, conn, "ROLLBACK"))
		assert.Zero(t, a.count("idem_claims"))
	})
}

// TestBeginThatBeginsAnew: only the hooks of the committed run are called.
func TestBeginThatBeginsAnew(t *testing.T) {
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		a.Runner = a.InTx(func(ctx context.Context, work func(context.Context, Tx) error) error {
			_ = plain(a.db)(ctx, func(ctx context.Context, tx Tx) error { return errors.Join(work(ctx, tx), errWork) })
			return plain(a.db)(ctx, work)
		})
		hooks := 0
		a.first("k", func(ctx context.Context) ([]byte, error) {
			AfterCommit(ctx, func(context.Context) { hooks++ })
			return a.payThroughDB(ctx)
		})
		assert.Equal(t, 1, hooks)
		assert.Equal(t, 1, a.payments())
	})
}

func (a *app) payThroughDB(ctx context.Context) ([]byte, error) {
	return nil, execScript(ctx, DB(ctx, a.db), "INSERT INTO payments VALUES ('x')")
}

func TestDBWarnsOfAnotherPool(t *testing.T) {
	a, other := newApp(t, databases[2]), openSQLite(t)
	var logs testkit.Log
	a.Runner = New(a.db, SQLite, WithLogger(logs.Logger())).InTx(plain(a.db))
	a.first("k", func(ctx context.Context) ([]byte, error) {
		for range 2 {
			assert.Same(t, other, DB(ctx, other))
		}
		return nil, nil
	})
	assert.Len(t, logs.Lines("tx_test.go"), 1)
}

// TestWorkIgnoresARollback has the database roll the transaction back, and the work go on.
// Nothing of it is committed.
func TestWorkIgnoresARollback(t *testing.T) {
	t.Parallel()
	t.Run("with an ID", func(t *testing.T) { testIgnoredRollback(t, claimOf("k")) })
	t.Run("without", func(t *testing.T) { testIgnoredRollback(t, idemstore.Claim{}) })
}

func testIgnoredRollback(t *testing.T, claim idemstore.Claim) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		a.Runner = a.InSQLTx(nil)
		a.must("CREATE TABLE counters (id int PRIMARY KEY, n int)")
		a.must("INSERT INTO counters VALUES (1, 0), (2, 0)")
		_, err := a.Run(t.Context(), claim, long, func(ctx context.Context) ([]byte, error) {
			switch tx := DB(ctx, a.db); d.name {
			case "MariaDB":
				a.loseDeadlock(ctx, tx)
			case "SQLite":
				limited, expire := storetest.WithExpiry(ctx)
				expiries.Store(t.Name(), expire)
				_, err := tx.ExecContext(limited,
					"UPDATE counters SET n = (WITH RECURSIVE endless(i) AS (SELECT expire(?) UNION ALL SELECT i FROM endless) SELECT count(*) FROM endless)", t.Name())
				require.Error(t, err)
			default:
				require.Error(t, execScript(ctx, tx, "SELECT 1 / 0"))
			}
			_, _ = a.payThroughDB(ctx)
			return nil, nil
		})
		require.Error(t, err)
		if d.name != "PostgreSQL" {
			require.ErrorContains(t, err, "the database rolled it back")
		}
		a.first("k", a.payThroughDB)
		assert.Equal(t, 1, a.payments())
	})
}

// expiries has the functions that a statement on SQLite calls as expire(key), to end its own context.
var expiries sync.Map

func init() {
	sqlite.MustRegisterScalarFunction("expire", 1, func(_ *sqlite.FunctionContext, args []driver.Value) (driver.Value, error) {
		expire, _ := expiries.Load(args[0])
		expire.(func())()
		return nil, nil
	})
}

// loseDeadlock relies on InnoDB choosing the transaction that has written less.
func (a *app) loseDeadlock(ctx context.Context, tx Tx) {
	const update = "UPDATE counters SET n = n + 1 WHERE id = "
	rival, err := a.db.BeginTx(ctx, nil)
	require.NoError(a.t, err)
	defer rival.Rollback()
	require.NoError(a.t, execScript(ctx, rival, "INSERT INTO payments VALUES ('')"+strings.Repeat(", ('')", 100), update+"2"))
	require.NoError(a.t, execScript(ctx, tx, update+"1"))
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { assert.NoError(a.t, execScript(ctx, rival, update+"1")) })
	require.ErrorContains(a.t, execScript(ctx, tx, update+"2"), "Deadlock")
}

// expiringTx lets the context of a lookup end between its start and its first row.
type expiringTx struct {
	Tx
	t *testing.T
}

func (tx expiringTx) QueryContext(ctx context.Context, text string, args ...any) (*sql.Rows, error) {
	ctx, cancel := context.WithCancel(ctx)
	rows, err := tx.Tx.QueryContext(ctx, text, args...)
	cancel()
	require.NoError(tx.t, err)
	testkit.Eventually(tx.t, "the rows end", func() bool { return rows.Err() != nil })
	return rows, nil
}

func TestFailedLookupIsAnError(t *testing.T) {
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		a.first("k", a.pay)
		_, err := testhook.Lookup(t.Context(), a.Store, expiringTx{a.db, t}, claimOf("k").ID)
		require.ErrorIs(t, err, context.Canceled)
	})
}
