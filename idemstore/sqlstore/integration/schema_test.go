package sqlstore_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

// TestWithSchema has a name with quotes, placeholders and the words of the templates.
func TestWithSchema(t *testing.T) {
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		name := testkit.Name() + " NOW CLAIMS @id $1 ?'\"`;\nx"
		quoted := d.quote(name)
		switch d.name {
		case "PostgreSQL":
			defer a.must("DROP SCHEMA IF EXISTS " + quoted + " CASCADE")
		case "MariaDB":
			a.must("CREATE DATABASE " + quoted)
			defer a.must("DROP DATABASE " + quoted)
		default:
			a.db.SetMaxOpenConns(1)
			a.must("ATTACH ':memory:' AS " + quoted)
		}
		var logs testkit.Log
		a.Store = New(a.db, d.dialect, WithSchema(name), WithLogger(logs.Logger()))
		a.Runner = a.InTx(plain(a.db))
		for range 2 {
			require.NoError(t, a.Migrate(t.Context()))
		}
		a.first("k", func(ctx context.Context) ([]byte, error) {
			for range 2 {
				_, err := a.FirstBatch(ctx, DB(ctx, a.db), "billing", []idem.Identity{idem.ID("m")})
				require.NoError(t, err)
			}
			return a.pay(ctx)
		})
		a.again("k", "paid")
		_, err := a.Claim(t.Context(), claimOf("k2"), long)
		require.NoError(t, err)
		_, err = a.sweep(t.Context())
		require.NoError(t, err)
		assert.Equal(t, 3, a.count(quoted+".idem_claims"))
		assert.Zero(t, a.count("idem_claims"))
		assert.Empty(t, logs.Lines("WARN"))
	})
}

func TestLocksBelongToTheirTable(t *testing.T) {
	for i, current := range []string{"SELECT current_schema()", "SELECT DATABASE()"} {
		d := databases[i]
		t.Run(d.name, func(t *testing.T) {
			a, other := newApp(t, d), newApp(t, d)
			var schema string
			require.NoError(t, a.db.QueryRowContext(t.Context(), current).Scan(&schema))
			a.first("k", func(context.Context) ([]byte, error) {
				other.first("k", other.pay)
				won, err := New(other.db, d.dialect, WithSchema(schema)).Claim(t.Context(), claimOf("k"), long)
				assert.False(t, won)
				return nil, err
			})
		})
	}
}

// publicLocksTx takes the locks of the schema public, wherever the table is.
type publicLocksTx struct{ Tx }

func (tx publicLocksTx) ExecContext(ctx context.Context, text string, args ...any) (sql.Result, error) {
	public := fmt.Sprintf("(%d)", sqlcommon.NewLockSpace("public"))
	return tx.Tx.ExecContext(ctx, strings.Replace(text, sqlcommon.PostgresPathLockSpace, public, 1), args...)
}

// TestReplicaWithAnotherLock is an upgrade from a release that took the locks of the schema public
// for every table. The duplicate waits for the claim's row.
func TestReplicaWithAnotherLock(t *testing.T) {
	a := newApp(t, databases[0])
	old := a.replica()
	old.Runner = old.InTx(wrapped(a.db, func(tx Tx) Tx { return publicLocksTx{tx} }))
	var duplicate sync.WaitGroup
	old.first("k", func(ctx context.Context) ([]byte, error) {
		duplicate.Go(func() { a.again("k", "paid") })
		testkit.Eventually(t, "the duplicate waits", func() bool {
			return a.count("pg_stat_activity WHERE application_name = current_schema() AND wait_event_type = 'Lock'") > 0
		})
		return a.pay(ctx)
	})
	duplicate.Wait()
	assert.Equal(t, 1, a.payments())
}

func TestMigrateWarnsOfPgstoresTable(t *testing.T) {
	var logs testkit.Log
	require.NoError(t, New(openPostgres(t), PostgreSQL, WithLogger(logs.Logger())).Migrate(t.Context()))
	assert.Len(t, logs.Lines("pgstore would use another table"), 1)
}

// A handler switches to a tenant's schema, in which the store finds no tables, or other ones.
func TestASwitchedSchemaIsNamedAsTheCause(t *testing.T) {
	for _, d := range databases[:2] {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			current, use := "SELECT current_schema()", "SET LOCAL search_path = "
			if d.name != "PostgreSQL" {
				current, use = "SELECT DATABASE()", "USE "
			}
			db, tenantDB := d.open(t), d.open(t)
			db.SetMaxIdleConns(0) // USE outlasts its transaction
			var home, tenant string
			require.NoError(t, db.QueryRowContext(t.Context(), current).Scan(&home))
			require.NoError(t, tenantDB.QueryRowContext(t.Context(), current).Scan(&tenant))
			// handle switches to the schemas in turn, and enqueues in the first.
			handle := func(store *Store, schemas ...string) error {
				outbox := store.Outbox("billing")
				require.NoError(t, errors.Join(store.Migrate(t.Context()), outbox.Migrate(t.Context())))
				_, err := store.InSQLTx(nil).Run(t.Context(), claimOf(testkit.Name()), long, func(ctx context.Context) ([]byte, error) {
					return nil, errors.Join(execScript(ctx, DB(ctx, db), use+schemas[0]),
						outbox.Enqueuer(db).Enqueue(ctx, idemoutbox.Message{Topic: "billed"}),
						execScript(ctx, DB(ctx, db), use+schemas[len(schemas)-1]))
				})
				return err
			}
			const cause = "SET search_path or USE"
			var log testkit.Log
			store := New(db, d.dialect, WithLogger(log.Logger()))
			require.NoError(t, handle(store, home))
			require.ErrorContains(t, handle(store, tenant, home), cause, "no outbox there")
			require.ErrorContains(t, handle(store, home, tenant), cause, "no claims there")
			require.NoError(t, handle(New(db, d.dialect, WithSchema(tenant)), home))
			require.ErrorContains(t, handle(store, home, tenant), cause, "other claims there")
			require.Empty(t, log.Lines(cause))
			require.NoError(t, handle(store, tenant, home))
			require.Equal(t, d.name == "PostgreSQL", len(log.Lines(cause, home)) == 1, "another outbox there")
		})
	}
}

// Expired claims are deleted through the pool, whose connections may not be in a tenant's schema.
func TestClaimsThatAreNeverDeletedAreLogged(t *testing.T) {
	for i, use := range []string{"SET LOCAL search_path = ", "USE "} {
		t.Run(databases[i].name, func(t *testing.T) {
			a, other := newApp(t, databases[i]), newApp(t, databases[i])
			a.db.SetMaxIdleConns(0) // USE outlasts its transaction
			current := []string{"SELECT current_schema()", "SELECT DATABASE()"}[i]
			var home, tenant string
			require.NoError(t, errors.Join(a.db.QueryRowContext(t.Context(), current).Scan(&home), other.db.QueryRowContext(t.Context(), current).Scan(&tenant)))
			for schema, warnings := range map[string]int{home: 0, tenant: 2} {
				var log testkit.Log
				newStore := func() *Store {
					a.Store = New(a.db, a.dialect, WithLogger(log.Logger()))
					_, err := a.sweep(t.Context())
					require.NoError(t, err)
					return a.Store
				}
				begin := wrapped(a.db, func(tx Tx) Tx {
					assert.NoError(t, execScript(t.Context(), tx, use+schema))
					return tx
				})
				a.Runner = newStore().InTx(begin)
				a.first("k", func(context.Context) ([]byte, error) { return nil, nil })
				store := newStore()
				require.NoError(t, begin(t.Context(), func(ctx context.Context, tx Tx) error {
					_, err := store.First(ctx, execOnly{tx.(*sql.Tx)}, "billing", idem.ID("m"))
					return err
				}))
				assert.Len(t, log.Lines("expired ones may stay", home), warnings)
			}
		})
	}
}

// A Begin that switches its session leaves the connection in the tenant's schema, and the purge follows.
func TestThePurgeReachesEachTenant(t *testing.T) {
	for i, use := range []string{"SET search_path = ", "USE "} {
		t.Run(databases[i].name, func(t *testing.T) {
			t.Parallel()
			a := newApp(t, databases[i])
			a.db.SetMaxOpenConns(1)
			a.Store = New(a.db, a.dialect, WithLogger(new(testkit.Log).Logger()))
			schemas := make([]string, 10)
			for n := range schemas {
				tenant := newApp(t, databases[i])
				current := []string{"SELECT current_schema()", "SELECT DATABASE()"}[i]
				require.NoError(t, tenant.db.QueryRowContext(t.Context(), current).Scan(&schemas[n]))
				require.NoError(t, tenant.db.Close())
			}
			// Each tenant's claim has expired before that of the tenant before it.
			for round := range 2 {
				for n, schema := range schemas {
					a.must(use + schema)
					a.must(fmt.Sprintf("INSERT INTO idem_claims VALUES ('%d', '', '', true, NULL, '%d-01-01')", round, 2000+round*len(schemas)-n))
					_, err := a.sweep(t.Context())
					require.NoError(t, err)
					assert.Zero(t, a.count("idem_claims"), "tenant %d in round %d", n, round)
				}
			}
		})
	}
}

// While a query's rows are open, the statements of other goroutines break the connection.
func TestEnqueueSendsNoQueryInTheCallersTransaction(t *testing.T) {
	db := openPostgres(t)
	outbox := NewOutbox(db, PostgreSQL, "billing")
	require.NoError(t, outbox.Migrate(t.Context()))
	tx, err := db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	require.NoError(t, errors.Join(outbox.Enqueue(t.Context(), execOnly{tx}, idemoutbox.Message{Topic: "billed"}), tx.Commit()))
}

type execOnly struct{ *sql.Tx }

func (execOnly) QueryContext(context.Context, string, ...any) (*sql.Rows, error) {
	return nil, errors.ErrUnsupported
}
