package sqlstore_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

// openGalera returns a pool for each node, on a migrated database of the test's. The sessions have the
// server's defaults. The pool current reads all that any node has committed, and prepares nothing.
func openGalera(t *testing.T) (nodes []*sql.DB, current *sql.DB) {
	dsns := strings.Fields(os.Getenv("IDEM_GALERA_DSNS"))
	if len(dsns) == 0 {
		t.Skip("runs with: make test-galera")
	}
	open := func(dsn, database string, params map[string]string) *sql.DB {
		config, err := mysql.ParseDSN(dsn)
		require.NoError(t, err)
		config.DBName, config.Params, config.InterpolateParams = database, params, params != nil
		connector, err := mysql.NewConnector(config)
		require.NoError(t, err)
		return closed(t, sql.OpenDB(connector))
	}
	name, waits := testkit.Name(), map[string]string{"wsrep_sync_wait": "1"}
	scratch(t, open(dsns[0], "", nil), "CREATE DATABASE "+name, "DROP DATABASE "+name)
	current = open(dsns[0], name, waits)
	require.NoError(t, New(current, MySQL).Migrate(t.Context()))
	createBank(t, current)
	for _, dsn := range dsns {
		require.NoError(t, execScript(t.Context(), open(dsn, "", waits), fmt.Sprintf("SELECT 1 FROM %s.accounts", name)))
		nodes = append(nodes, open(dsn, name, nil))
	}
	return nodes, current
}

func TestGaleraSuites(t *testing.T) {
	nodes, current := openGalera(t)
	store := New(nodes[1], MySQL)
	idemtest.TestStore(t, func(*testing.T) idemstore.Store { return store })
	idemtest.TestRunner(t, func(*testing.T) idemstore.Runner { return store.InSQLTx(nil) })
	findings, err := store.Diagnose(t.Context())
	require.NoError(t, err)
	require.Len(t, findings, 1)
	assert.Contains(t, findings[0].Fix, "interpolateParams=true")

	for db, warnings := range map[*sql.DB]int{nodes[1]: 1, current: 0} {
		var log testkit.Log
		require.NoError(t, New(db, MySQL, WithLogger(log.Logger())).Migrate(t.Context()))
		assert.Len(t, log.Lines("WARN"), warnings, log.String())
	}
}

// Another node commits a row of the handler's, which takes the step that fails for optional.
func TestGaleraConflictAroundBeginFuncLetsNothingCommit(t *testing.T) {
	nodes, current := openGalera(t)
	a := newAppOn(t, nodes[1], MySQL)
	const update = "UPDATE accounts SET cents = cents + 1 WHERE id = 0"
	conflict := func(ctx context.Context) {
		require.NoError(t, execScript(ctx, DB(ctx, a.db), update))
		require.NoError(t, execScript(t.Context(), nodes[0], update))
		require.NoError(t, execScript(t.Context(), a.db, "SET STATEMENT wsrep_sync_wait = 1 FOR SELECT 1 FROM accounts")) // until it is applied here
	}
	for name, step := range map[string]func(context.Context) error{
		"before the call": func(ctx context.Context) error { conflict(ctx); return a.payThen(ctx, succeeds) },
		"in the call": func(ctx context.Context) error {
			return a.payThen(ctx, func(*sql.Tx) error { conflict(ctx); return nil })
		},
	} {
		err := a.do(a.Runner, func(ctx context.Context) error {
			require.Error(t, step(ctx), name)
			return execScript(ctx, DB(ctx, a.db), "INSERT INTO payments VALUES ('x')")
		})
		assert.True(t, idem.IsTransient(err), "%s: %v", name, err)
		assert.Zero(t, (&app{t: t, db: current}).payments(), name)
	}
}

// The node refuses the ROLLBACK too, and the connection's next BEGIN would commit the claim.
func TestGaleraNodeLosesItsCluster(t *testing.T) {
	nodes, current := openGalera(t)
	db := nodes[2]
	var database string
	require.NoError(t, db.QueryRowContext(t.Context(), "SELECT DATABASE()").Scan(&database))
	isolate := func(on int, want string) {
		require.NoError(t, execScript(t.Context(), db, fmt.Sprintf("SET GLOBAL wsrep_provider_options = 'gmcast.isolate=%d'", on)))
		require.Eventually(t, func() bool {
			var name, ready string
			return db.QueryRowContext(t.Context(), "SHOW STATUS LIKE 'wsrep_ready'").Scan(&name, &ready) == nil && ready == want
		}, 3*testkit.Patience, 100*time.Millisecond)
	}
	// The first payment's handler hides the error, and the others panic.
	var begun, ended sync.WaitGroup
	var replicas []payFunc
	cutOff := make(chan struct{})
	for n, way := range []string{"Inbox", "Inbox", "BatchInbox"} {
		db := openDSN(t, strings.Fields(os.Getenv("IDEM_GALERA_DSNS"))[2]+database)
		db.SetMaxOpenConns(1) // so that the next transaction gets the same connection
		begun.Add(1)
		wait := sync.OnceFunc(func() { begun.Done(); <-cutOff })
		pay := ways[way](t, New(db, MySQL).InTx(plain(db)), func(ctx context.Context, n int) error {
			switch wait(); {
			case credit(ctx, DB(ctx, db), n) == nil:
				return nil
			case n == 0:
				return errors.New("hidden")
			}
			panic("no error was expected")
		})
		replicas = append(replicas, pay)
		ended.Go(func() {
			defer func() { _ = recover() }()
			err := pay(t.Context(), n)
			assert.True(t, n > 0 && err != nil || idem.IsTransient(err), err)
		})
	}
	begun.Wait()
	isolate(1, "OFF")
	close(cutOff)
	ended.Wait()
	isolate(0, "ON")
	payAll(t, replicas, 20)
	checkBooks(t, current, 20)
}

// The batches overlap, so that one node's commit rolls back the others while they read their duplicates.
func TestGaleraFirst(t *testing.T) {
	const payments = 1500
	nodes, current := openGalera(t)
	var replicas []payFunc
	for _, db := range nodes {
		store := New(db, MySQL)
		replicas = append(replicas, func(ctx context.Context, n int) error {
			return idem.Transient(plain(db)(ctx, func(ctx context.Context, tx Tx) error {
				batch := []idem.Identity{idem.ID("0"), idem.ID(strconv.Itoa(n)), idem.ID(strconv.Itoa(n ^ 1))}
				first, err := store.FirstBatch(ctx, tx, "bank", batch)
				for i, id := range batch {
					if err == nil && first[i] {
						err = credit(ctx, tx, number(id.ID))
					}
				}
				if err == nil {
					_, err = store.First(ctx, tx, "bank", batch[0])
				}
				return err
			}))
		})
	}
	payAll(t, replicas, payments)
	checkBooks(t, current, payments)
}

// TestGaleraReplicas has three replicas that write the same accounts through different nodes.
func TestGaleraReplicas(t *testing.T) {
	for way, payments := range map[string]int{"Inbox": 2600, "Do": 600, "BatchInbox": 600, "idemhttp": 600} {
		t.Run(way, func(t *testing.T) {
			nodes, current := openGalera(t)
			var replicas []payFunc
			for _, db := range nodes {
				replicas = append(replicas, ways[way](t, New(db, MySQL).InSQLTx(nil), func(ctx context.Context, n int) error {
					return credit(ctx, DB(ctx, db), n)
				}))
			}
			assert.Empty(t, payAll(t, replicas, payments), "conflicts have used attempts")
			checkBooks(t, current, payments)
			var abandoned int
			require.NoError(t, current.QueryRowContext(t.Context(),
				"SELECT count(*) FROM idem_claims WHERE expires_at > now() + INTERVAL 100 DAY").Scan(&abandoned))
			assert.Zero(t, abandoned, "locks that were left on their connections")
		})
	}
}

// Under a user's Begin, statements after the rollback are committed alone, so that must not pass for a conflict.
func TestGaleraRollbackWithoutAnError(t *testing.T) {
	nodes, _ := openGalera(t)
	db, store := nodes[0], New(nodes[0], MySQL)
	for runner, free := range map[idemstore.Runner]bool{store.InSQLTx(nil): true, store.InTx(plain(db)): false} {
		err := ways["Inbox"](t, runner, func(ctx context.Context, _ int) error { return execScript(ctx, DB(ctx, db), "ROLLBACK") })(t.Context(), 1)
		require.ErrorContains(t, err, "interpolateParams=true")
		assert.Equal(t, free, idem.IsTransient(err), err)
	}
}
