package sqlstore_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	"github.com/idem-go/idem/idemstore/internal/storetest"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/idemstore/sqlstore/internal/testhook"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

// keyspace is the bank on Vitess.
type keyspace struct {
	*app
	dsn string
}

func openDSN(t testing.TB, dsn string) *sql.DB {
	db, err := sql.Open("mysql", dsn)
	require.NoError(t, err)
	db.SetMaxIdleConns(16)
	return closed(t, db)
}

func openKeyspace(t *testing.T, name string, opts ...Option) keyspace {
	dsn := testkit.VitessKeyspace(t, name)
	k := keyspace{dsn: dsn}.with(t, "", "", opts...)
	require.NoError(t, errors.Join(k.Migrate(t.Context()), k.Outbox("events").Migrate(t.Context())))
	createBank(t, k.db)
	return k
}

// with returns another replica, whose DSN has text in place of old.
func (k keyspace) with(t testing.TB, old, text string, opts ...Option) keyspace {
	dsn := strings.Replace(k.dsn, old, text, 1)
	db := openDSN(t, dsn)
	store := New(db, Vitess, opts...)
	return keyspace{&app{Store: store, Runner: store.InSQLTx(nil), t: t, db: db, dialect: Vitess}, dsn}
}

func (k keyspace) credit(ctx context.Context, n int) error { return credit(ctx, DB(ctx, k.db), n) }

// ways has the ways of all clusters but BatchInbox, and those with a transaction of the user's.
func (k keyspace) ways(t *testing.T, work payFunc) map[string]payFunc {
	first := func(record func(context.Context, Tx, idem.Identity) (bool, error)) payFunc {
		return func(ctx context.Context, n int) error {
			return BeginFunc(ctx, k.db, nil, func(tx *sql.Tx) error {
				id, _ := (&inboxtest.Delivery{ID: strconv.Itoa(n)}).Identity()
				if isNew, err := record(ctx, tx, id); err != nil || !isNew {
					return err
				}
				return credit(ctx, tx, n)
			})
		}
	}
	return map[string]payFunc{
		"Inbox": ways["Inbox"](t, k.Runner, work), "Do": ways["Do"](t, k.Runner, work), "idemhttp": ways["idemhttp"](t, k.Runner, work),
		"InTx": ways["Inbox"](t, k.InTx(plain(k.db)), work),
		"Once": func(ctx context.Context, n int) error {
			got, err := idemstore.Once(ctx, k.Runner, claimOf(strconv.Itoa(n)), long, func(ctx context.Context) (int, error) { return n, work(ctx, n) })
			assert.True(t, err != nil || got == n)
			return err
		},
		"First": first(func(ctx context.Context, tx Tx, id idem.Identity) (bool, error) { return k.First(ctx, tx, "bank", id) }),
		"FirstBatch": first(func(ctx context.Context, tx Tx, id idem.Identity) (bool, error) {
			isNew, err := k.FirstBatch(ctx, tx, "bank", []idem.Identity{idem.ID("common"), id})
			return err == nil && isNew[1], err
		}),
	}
}

func onAccount(ctx context.Context, account int) context.Context {
	return OnShard(ctx, strconv.Itoa(account))
}

func byAccount(pay payFunc) payFunc {
	return func(ctx context.Context, n int) error { return pay(onAccount(ctx, accountOf(n)), n) }
}

// neighbours returns another account on the shard of account 0, and one on another shard.
func neighbours(t *testing.T) (near, far int) {
	for _, shard := range fourShards {
		var first, last sql.NullInt64
		require.NoError(t, openDSN(t, testkit.VitessDSN(t, "four:"+shard)).QueryRowContext(t.Context(), "SELECT min(id), max(id) FROM accounts").Scan(&first, &last))
		if first.Valid && first.Int64 == 0 {
			near = int(last.Int64)
		} else {
			far = max(far, int(last.Int64))
		}
	}
	require.NotZero(t, near*far)
	return near, far
}

var fourShards = []string{"-40", "40-80", "80-c0", "c0-"}

func eachKeyspace(t *testing.T, test func(t *testing.T, name string)) {
	for _, name := range []string{"one", "four"} {
		t.Run(name, func(t *testing.T) { test(t, name) })
	}
}

// keyedRunner gives each Run the same key.
type keyedRunner struct{ idemstore.Runner }

func (r keyedRunner) Run(ctx context.Context, c idemstore.Claim, keep time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	return r.Runner.Run(OnShard(ctx, "ż\x00\xff'?"), c, keep, work)
}

func TestVitessSuites(t *testing.T) {
	eachKeyspace(t, func(t *testing.T, name string) {
		for _, params := range []string{"?", "?interpolateParams=true&clientFoundRows=true&"} {
			k := openKeyspace(t, name).with(t, "?", params)
			idemtest.TestInspector(t, func(*testing.T) idemstore.Inspector {
				k.must("TRUNCATE idem_claims")
				return k.Store
			})
			idemtest.TestStore(t, func(*testing.T) idemstore.Store { return k.Store })
			idemtest.TestRunner(t, func(*testing.T) idemstore.Runner { return keyedRunner{k.Runner} })
			patient := storetest.Patient(k.Store)
			idemtest.TestRunner(t, func(*testing.T) idemstore.Runner { return keyedRunner{&idemstore.ClaimFirst{Store: patient}} })
			idemtest.TestGuard(t, func(t testing.TB) idem.IdempotencyGuard {
				guard, err := idemstore.NewGuard(patient, testkit.Name(), idemstore.WithLease(testkit.Patience))
				require.NoError(t, err)
				return guard
			})
		}
	})
}

func TestVitessLayouts(t *testing.T) {
	eachKeyspace(t, func(t *testing.T, name string) {
		k, payments := openKeyspace(t, name), 0
		for layout := range idemstore.OrderedClaims + 1 {
			k, next := k.with(t, "", "", WithClaimLayout(layout)), k.with(t, "", "", WithClaimLayout(min(layout+1, idemstore.OrderedClaims)))
			for way, pay := range k.ways(t, k.credit) {
				for _, pay := range []payFunc{pay, pay, next.ways(t, next.credit)[way]} {
					require.NoError(t, byAccount(pay)(t.Context(), payments), "%s, layout %d", way, layout)
				}
				payments++
			}
		}
		checkBooks(t, k.db, payments)
	})
}

func TestVitessRefusesWhatItCannotKeepTogether(t *testing.T) {
	k, ctx := openKeyspace(t, "four"), t.Context()
	near, far := neighbours(t)
	refused := func(k keyspace, ctx context.Context, work payFunc, want string, usesAttempt bool) {
		t.Helper()
		pays := k.ways(t, work)
		for way, pay := range pays {
			err := pay(ctx, 0)
			if assert.Error(t, err, way) && way != "idemhttp" && !(strings.HasPrefix(way, "First") && strings.Contains(err.Error(), "multi-db")) {
				assert.ErrorContains(t, err, want, way)
			}
		}
		assert.Equal(t, usesAttempt, !idem.IsTransient(pays["Inbox"](ctx, 0)), want)
		_, err := k.Run(ctx, idemstore.Claim{}, long, func(ctx context.Context) ([]byte, error) { return nil, work(ctx, 0) })
		assert.ErrorContains(t, err, want, "without an ID")
		require.Zero(t, k.count("idem_claims")+k.count("entries")+k.count("idem_outbox"), want)
	}
	never := func(context.Context, int) error { panic("the work has run") }

	refused(k, ctx, never, "sqlstore.OnShard", false)
	refused(k, OnShard(ctx, ""), never, "0 bytes, but must have 1 to 255", true)
	refused(k, OnShard(ctx, strings.Repeat("x", 256)), never, "256 bytes, but must have 1 to 255", true)
	refused(k, onAccount(ctx, far), k.credit, "OnShard", true)
	err := ways["Inbox"](t, k.Runner, func(ctx context.Context, n int) error {
		_ = k.credit(ctx, n)
		return k.credit(ctx, n)
	})(onAccount(ctx, far), 0)
	assert.ErrorContains(t, err, "OnShard")
	for _, c := range []idemstore.Claim{{}, claimOf("ignored")} {
		_, err = k.Run(onAccount(ctx, far), c, long, func(ctx context.Context) ([]byte, error) { _ = k.credit(ctx, 0); return nil, nil })
		assert.ErrorContains(t, err, "OnShard")
	}
	assert.ErrorContains(t, ways["BatchInbox"](t, k.Runner, never)(onAccount(ctx, 0), 0), "in place of BatchInbox")

	for _, mode := range []string{"transaction_mode=%27multi%27", "transaction_mode=%27twopc%27", ""} {
		k := k.with(t, "transaction_mode=%27single%27", mode)
		const cure = "transaction_mode=%27single%27"
		refused(k, onAccount(ctx, 0), never, cure, false)
		assert.ErrorContains(t, k.Migrate(ctx), cure)
		assert.ErrorContains(t, BeginFunc(ctx, k.db, nil, func(tx *sql.Tx) error {
			return k.Outbox("events").Enqueue(ctx, tx, idemoutbox.Message{Topic: "paid", Key: "0"})
		}), cure)
	}
	assert.ErrorContains(t, k.with(t, "?", "?autocommit=0&").Migrate(ctx), "needs autocommit")
	_, err = k.First(onAccount(ctx, 0), struct{ Tx }{k.db}, "bank", idem.ID("on a wrapped pool"))
	assert.ErrorContains(t, err, "pass a *sql.Tx")

	numbers := openKeyspace(t, "numbers")
	refused(numbers, ctx, never, "sqlstore.OnShard", false)
	refused(numbers, onAccount(ctx, -5), never, "can't map the key of OnShard", true)

	payments := 0
	for way, pay := range k.ways(t, k.credit) { // all of them for account 0
		require.NoError(t, pay(onAccount(ctx, 0), payments*3*accounts), way)
		require.NoError(t, pay(onAccount(ctx, near), payments*3*accounts), "%s, with another key of that shard", way)
		payments++
	}
	checkBooks(t, k.db, payments)
}

func TestVitessPurgeAndQuarantine(t *testing.T) {
	eachKeyspace(t, func(t *testing.T, name string) {
		k, ctx := openKeyspace(t, name), t.Context()
		var rows []string
		for n := range 2510 {
			rows = append(rows, fmt.Sprintf("(x'%064x', '', '', true, '%d-01-01', '%d')", n, 2000+n/2500*1000, n))
		}
		k.must("INSERT /*vt+ MULTI_SHARD_AUTOCOMMIT=1 */ INTO idem_claims (id, token, fingerprint, done, expires_at, shard_key) VALUES " + strings.Join(rows, ", "))
		locker, err := k.db.BeginTx(ctx, nil)
		require.NoError(t, err)
		defer locker.Rollback()
		require.NoError(t, execScript(ctx, locker, fmt.Sprintf("UPDATE idem_claims SET done = false WHERE id = x'%064x' AND shard_key = '7'", 7)))
		for _, want := range []int64{1000, 1000, 499, 0} {
			deleted, err := testhook.Sweep(ctx, k.Store)
			require.NoError(t, err)
			require.Equal(t, want, deleted)
		}
		require.Equal(t, 11, k.count("idem_claims"))

		handle := idemstore.Quarantine(k.Store, "bank", idemstore.Inbox(k.Runner, "bank", func(ctx context.Context, d *inboxtest.Delivery) error {
			return k.credit(ctx, number(d.ID))
		}))
		assert.Empty(t, payAll(t, []payFunc{byAccount(deliver(handle)), byAccount(deliver(handle))}, 20))
		checkBooks(t, k.db, 20)
	})
}

func TestVitessChecksItsTables(t *testing.T) {
	k, ctx := openKeyspace(t, "four"), t.Context()
	diagnose := func(store *Store) string {
		claims, err := store.Diagnose(ctx)
		require.NoError(t, err)
		outboxes, err := store.DiagnoseOutboxes(ctx)
		require.NoError(t, err)
		return fmt.Sprint(claims, outboxes)
	}
	assert.Regexp(t, `^\[\] \[.*KEYSPACE:SHARD`, diagnose(k.Store))
	assert.Equal(t, "[] []", diagnose(k.with(t, "/four", "/four:-40").Store))
	assert.Contains(t, diagnose(k.with(t, "single", "multi").Store), "transaction_mode=")
	require.NoError(t, k.with(t, "/four", "/one", WithSchema("four")).Migrate(ctx))

	const vschema = "ALTER VSCHEMA ON idem_claims "
	change := func(text, want string) {
		k.must(vschema + text)
		require.Eventually(t, func() bool { return strings.Contains(fmt.Sprint(k.Migrate(ctx)), want) }, testkit.Patience, 50*time.Millisecond, want)
	}
	change("DROP VINDEX xxhash", "the VSchema lacks idem_claims")
	change("ADD VINDEX xxhash (id)", "by id, but must shard it by shard_key")
	assert.Contains(t, diagnose(k.Store), "must shard it by shard_key")
	change("DROP VINDEX xxhash", "the VSchema lacks idem_claims")
	for _, shard := range fourShards {
		k.with(t, "/four", "/four:"+shard).must("DROP TABLE idem_claims")
	}
	require.Eventually(t, func() bool { // vtgate forgets the table
		return strings.Contains(fmt.Sprint(execScript(ctx, k.db, "SHOW COLUMNS FROM idem_claims")), "not found")
	}, testkit.Patience, 50*time.Millisecond)
	assert.ErrorContains(t, k.Migrate(ctx), "the VSchema lacks idem_claims", "before the table exists")
	assert.Contains(t, diagnose(k.Store), "the VSchema lacks idem_claims")
	change("ADD VINDEX xxhash (shard_key)", "<nil>")

	k.must("ALTER TABLE idem_claims DROP PRIMARY KEY, ADD PRIMARY KEY (id, shard_key)")
	assert.ErrorContains(t, k.Migrate(ctx), "id is not the primary key")
	k.must("ALTER TABLE idem_outbox DROP INDEX idem_outbox_lanes")
	assert.ErrorContains(t, k.Outbox("events").Migrate(ctx), "lacks the index")
	k.must("DROP TABLE idem_claims")
	assert.Contains(t, diagnose(k.Store), "idem_claims doesn't exist")
}

func TestVitessDeployFromTheDialectMySQL(t *testing.T) {
	k, ctx := openKeyspace(t, "one"), t.Context()
	k.must("DROP TABLE idem_claims")
	k.must(MySQL.Schema())
	var log testkit.Log
	old := k.with(t, "transaction_mode=%27single%27", "")
	old.Store = New(old.db, MySQL, WithLogger(log.Logger()))
	old.Runner = old.InSQLTx(nil)
	olds := []payFunc{ways["BatchInbox"](t, old.Runner, old.credit), old.ways(t, old.credit)["First"]}
	payAll(t, olds, 60)
	for range 2 { // each would have First compare the schemas
		_, err := testhook.Sweep(ctx, old.Store)
		require.NoError(t, err)
		require.NoError(t, olds[1](ctx, 0))
	}
	_, diagnoseErr := old.Diagnose(ctx)
	for _, err := range []error{old.Migrate(ctx), diagnoseErr, old.ways(t, old.credit)["Inbox"](ctx, 1000)} {
		assert.ErrorContains(t, err, "use the dialect sqlstore.Vitess")
	}
	assert.Len(t, log.Lines("WARN"), 1, log.String())

	pay := byAccount(ways["Inbox"](t, k.Runner, k.credit))
	require.ErrorContains(t, pay(ctx, 60), "ADD COLUMN")
	_, alter, _ := strings.Cut(k.Migrate(ctx).Error(), "run ")
	k.must(alter)
	require.NoError(t, k.Migrate(ctx))
	payAll(t, append(olds, pay, ways["BatchInbox"](t, k.Runner, k.credit)), 300)
	checkBooks(t, k.db, 300)
}

// Vitess keeps the level of a transaction on its connection.
func TestVitessReadsNothingUncommitted(t *testing.T) {
	k, ctx := openKeyspace(t, "one"), t.Context()
	other := k.with(t, "", "")
	other.db.SetMaxOpenConns(1)
	leakLevel := func() {
		require.NoError(t, BeginFunc(ctx, other.db, &sql.TxOptions{Isolation: sql.LevelReadUncommitted}, succeeds))
	}
	_, err := k.Run(ctx, claimOf("k"), long, func(context.Context) ([]byte, error) {
		for range 5 { // vtgate would cache the plan of a prepared look-up, which other sessions can't use
			leakLevel()
			_, _, err := other.Lookup(ctx, claimOf("k").ID)
			assert.ErrorContains(t, err, "READ UNCOMMITTED")
		}
		_, found, err := other.Lookup(ctx, claimOf("k").ID)
		assert.False(t, found)
		return nil, err
	})
	require.NoError(t, err)
	leakLevel()
	_, err = other.Outbox("events").Stats(ctx)
	require.ErrorContains(t, err, "READ UNCOMMITTED")
	_, err = other.Outbox("events").Stats(ctx)
	require.NoError(t, err)
}

// A miss would be hidden by the search on all shards.
func TestVitessLooksUpOnTheShardOfTheKey(t *testing.T) {
	for _, name := range []string{"four", "numbers"} {
		k := openKeyspace(t, name)
		for account := range accounts {
			ctx, c := onAccount(t.Context(), account), claimOf(strconv.Itoa(account))
			_, err := k.Run(ctx, c, long, func(ctx context.Context) ([]byte, error) { return nil, k.credit(ctx, 3*account) })
			require.NoError(t, err)
			rec, err := testhook.Lookup(ctx, k.Store, k.db, c.ID)
			require.NoError(t, err)
			require.NotNil(t, rec, "%s, account %d", name, account)
		}
	}
}
