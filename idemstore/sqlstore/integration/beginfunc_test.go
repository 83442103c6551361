package sqlstore_test

import (
	"cmp"
	"context"
	"database/sql"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

// payThen pays in a BeginFunc, whose result is that of then.
func (a *app) payThen(ctx context.Context, then func(*sql.Tx) error) error {
	return BeginFunc(ctx, a.db, nil, func(tx *sql.Tx) error {
		if err := execScript(ctx, tx, "INSERT INTO payments VALUES ('x')"); err != nil {
			return err
		}
		return then(tx)
	})
}

func succeeds(*sql.Tx) error { return nil }

func (a *app) do(runner idemstore.Runner, work func(context.Context) error) error {
	_, err := idemstore.Do(a.t.Context(), runner, "billing", idem.ID(testkit.Name()), work)
	return err
}

func TestBeginFuncUndoesItsWritesEventsAndHooks(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		a, hooks := newApp(t, d), 0
		outbox := a.Outbox("events")
		require.NoError(t, outbox.Migrate(t.Context()))
		work := func(ctx context.Context) error {
			payThen := func(ctx context.Context, then func() error) error {
				return a.payThen(ctx, func(tx *sql.Tx) error {
					AfterCommit(ctx, func(context.Context) { hooks++ })
					return cmp.Or(outbox.Enqueue(ctx, tx, idemoutbox.Message{Topic: "paid"}), then())
				})
			}
			require.NoError(t, payThen(ctx, func() error { return nil }))
			require.ErrorIs(t, payThen(ctx, func() error { return errWork }), errWork)
			require.PanicsWithValue(t, "bug", func() { _ = payThen(ctx, func() error { panic("bug") }) })
			ending, cancel := context.WithCancel(ctx)
			defer cancel()
			require.Error(t, payThen(ending, func() error { cancel(); return nil }))
			if _, inHandler := TxFrom(ctx, a.db); inHandler {
				require.ErrorIs(t, payThen(ctx, func() error { return cmp.Or(a.payThen(ctx, succeeds), errWork) }), errWork)
			}
			return payThen(ctx, func() error { return nil })
		}
		require.NoError(t, a.do(a.InSQLTx(nil), work))
		require.NoError(t, a.do(a.Runner, work))
		require.Equal(t, 4, hooks)
		require.NoError(t, work(t.Context()), "on the pool")
		require.Equal(t, []int{6, 6}, []int{a.payments(), a.count("idem_outbox")})
	})
}

func TestBeginFuncKeepsTheRunFromCommitting(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		// begin returns inside of a call, which goes on until end.
		begin := func(ctx context.Context) (end func()) {
			begun, ending := make(chan struct{}), make(chan struct{})
			var call sync.WaitGroup
			call.Go(func() { _ = a.payThen(ctx, func(*sql.Tx) error { close(begun); <-ending; return nil }) })
			<-begun
			return func() { close(ending); call.Wait() }
		}
		cases := map[string]func(context.Context){
			"beside another": func(ctx context.Context) {
				defer begin(ctx)()
				_ = a.payThen(ctx, succeeds)
			},
			"has run beside": func(ctx context.Context) { // inside a call on another database
				defer begin(ctx)()
				second := newApp(t, d)
				_, _ = idemstore.Do(ctx, second.Runner, "billing", idem.ID("second"), func(ctx context.Context) error {
					return second.payThen(ctx, func(*sql.Tx) error { return a.payThen(ctx, succeeds) })
				})
			},
			"goroutines can't share": func(ctx context.Context) { // while the panic of an earlier call is recovered
				defer func() {
					_ = recover()
					defer begin(ctx)()
					_ = a.payThen(ctx, succeeds)
				}()
				_ = a.payThen(ctx, func(*sql.Tx) error { panic("bug") })
			},
			"must not call Commit or Rollback": func(ctx context.Context) { _ = a.payThen(ctx, (*sql.Tx).Rollback) },
			"outlasted":                        func(ctx context.Context) { t.Cleanup(begin(ctx)) },
			"ROLLBACK TO": func(ctx context.Context) {
				_ = a.payThen(ctx, func(tx *sql.Tx) error { return cmp.Or(execScript(ctx, tx, "RELEASE SAVEPOINT idem_func_1"), errWork) })
			},
		}
		if d.name != "SQLite" {
			cases["asks for Serializable"] = func(ctx context.Context) {
				_ = BeginFunc(ctx, a.db, &sql.TxOptions{Isolation: sql.LevelSerializable}, succeeds)
			}
		}
		for want, misuse := range cases {
			err := a.do(a.InSQLTx(nil), func(ctx context.Context) error {
				require.NoError(t, a.payThen(ctx, succeeds))
				misuse(ctx)
				return nil
			})
			assert.ErrorContains(t, err, want)
			assert.False(t, idem.IsTransient(err), err)
		}
		type other struct{ *sql.Tx }
		assert.ErrorContains(t, a.do(a.InTx(wrapped(a.db, func(tx Tx) Tx { return other{tx.(*sql.Tx)} })), func(ctx context.Context) error {
			return a.payThen(ctx, succeeds)
		}), "needs a *sql.Tx")
		assert.Error(t, a.do(a.Runner, func(ctx context.Context) error { // as after a deadlock on MySQL
			_ = a.payThen(ctx, func(tx *sql.Tx) error { return cmp.Or(execScript(ctx, tx, "ROLLBACK"), errWork) })
			return a.payThen(ctx, succeeds)
		}))
		require.Zero(t, a.payments())

		strict := &sql.TxOptions{Isolation: sql.LevelSerializable}
		require.NoError(t, a.do(a.InSQLTx(strict), func(ctx context.Context) error { return BeginFunc(ctx, a.db, strict, succeeds) }))
	})
}

// The handler takes each error for an outage, so its message would be retried forever.
func TestBeginFuncThatIsRefusedUsesAnAttempt(t *testing.T) {
	a := newApp(t, databases[0])
	err := a.do(a.InSQLTx(nil), func(ctx context.Context) error {
		return idem.Transient(BeginFunc(ctx, a.db, &sql.TxOptions{Isolation: sql.LevelSerializable}, succeeds))
	})
	require.Regexp(t, "lock the rows.*pass that level.*asks for Serializable", err)
	assert.False(t, idem.IsTransient(err))
}

// The handler takes the step for optional, and goes on after the database has rolled everything back.
func TestBeginFuncThatLosesTheTransactionLetsNothingCommit(t *testing.T) {
	t.Parallel()
	a := newAppOn(t, database{name: "MariaDB"}.openLikeGalera(t), MySQL)
	for _, runner := range []idemstore.Runner{a.InTx(plain(a.db)), a.InSQLTx(nil)} {
		testkit.EachRollback(t, func(ctx context.Context, n int) {
			before := a.payments()
			_, err := idemstore.Do(ctx, runner, "billing", idem.ID(testkit.Name()), func(ctx context.Context) error {
				_ = a.payThen(ctx, func(*sql.Tx) error { return a.payThen(ctx, succeeds) })
				return execScript(ctx, DB(ctx, a.db), "INSERT INTO payments VALUES ('x')")
			})
			if err == nil {
				require.Equal(t, before+3, a.payments(), "statement %d", n)
				return
			}
			require.True(t, idem.IsTransient(err), "statement %d: %v", n, err)
			require.Equal(t, before, a.payments(), "statement %d: %v", n, err)
		})
	}
}

func TestBeginFuncRecoversFromANestedCallAfterAnError(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		require.NoError(t, a.do(a.InSQLTx(nil), func(ctx context.Context) error {
			require.Error(t, a.payThen(ctx, func(tx *sql.Tx) error {
				err := execScript(ctx, tx, "INSERT INTO missing VALUES (1)")
				_ = a.payThen(ctx, succeeds) // PostgreSQL refuses its savepoint
				return err
			}))
			return a.payThen(ctx, succeeds)
		}))
		require.Equal(t, 1, a.payments())
	})
}

func TestBeginFuncManyTimesInOneHandler(t *testing.T) {
	testkit.Slow(t)
	each(t, func(t *testing.T, d database) {
		const calls = 50_000
		a := newApp(t, d)
		require.NoError(t, a.do(a.InSQLTx(nil), func(ctx context.Context) (err error) {
			for i := 0; i < calls && err == nil; i++ {
				err = a.payThen(ctx, succeeds)
			}
			return err
		}))
		require.Equal(t, calls, a.payments())
	})
}
