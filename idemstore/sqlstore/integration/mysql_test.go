package sqlstore_test

import (
	"bytes"
	"context"
	"crypto/md5"
	"database/sql"
	"encoding/hex"
	"fmt"
	"slices"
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
	"github.com/idem-go/idem/internal/testproxy"
)

// TestLockName has the name that other releases compute with the server's MD5.
func TestLockName(t *testing.T) {
	a := newApp(t, databases[1])
	id := claimOf("k").ID
	var database string
	require.NoError(t, a.db.QueryRowContext(t.Context(), "SELECT DATABASE()").Scan(&database))
	name := fmt.Sprintf("%x", md5.Sum(fmt.Appendf(nil, "%s%x", database, id[:])))
	var fromServer string
	if a.db.QueryRowContext(t.Context(), "SELECT MD5(CONCAT(DATABASE(), ?))", hex.EncodeToString(id[:])).Scan(&fromServer) == nil {
		assert.Equal(t, name, fromServer)
	}
	locked := "DUAL WHERE IS_USED_LOCK('" + name + "')"
	a.first("k", func(ctx context.Context) ([]byte, error) {
		assert.Equal(t, 1, a.count(locked))
		won, err := a.Claim(ctx, claimOf("k"), long)
		assert.False(t, won)
		return nil, err
	})
	assert.Zero(t, a.count(locked))
}

// TestAbandonedLock has another transaction take the connection that has kept a lock.
// That doesn't block its key.
func TestAbandonedLock(t *testing.T) {
	a := newApp(t, databases[1])
	var bystanders []*sql.Tx
	for range 2 { // the successor is abandoned, too
		_, err := a.run("k", func(ctx context.Context) ([]byte, error) {
			tx, _ := TxFrom(ctx, a.db)
			require.NoError(t, tx.Rollback()) // as database/sql does at a time limit
			bystander, err := a.db.BeginTx(t.Context(), nil)
			bystanders = append(bystanders, bystander)
			return nil, err
		})
		require.ErrorContains(t, err, textEnded)
	}
	retry := func(ctx context.Context) ([]byte, error) {
		_, err := a.replica().run("k", a.pay)
		assert.ErrorIs(t, err, idemstore.ErrRunning, "a duplicate still doesn't wait")
		return nil, errWork
	}
	_, err := a.replica().run("k", retry)
	require.ErrorIs(t, err, errWork, "the key is free")
	for _, bystander := range slices.Backward(bystanders) {
		require.NoError(t, bystander.Commit())
	}
	_, err = a.replica().run("k", retry)
	require.ErrorIs(t, err, errWork, "and on the lock's own connection")
	a.first("k", a.pay)
	assert.Equal(t, 1, a.payments())
}

// TestAbandonedLockWhenBeginKeepsFailing: the store's own pool frees the key.
func TestAbandonedLockWhenBeginKeepsFailing(t *testing.T) {
	a := newApp(t, databases[1])
	limited, cancel := context.WithCancel(t.Context())
	defer cancel()
	a.Runner = a.InTx(func(_ context.Context, work func(context.Context, Tx) error) error { return plain(a.db)(limited, work) })
	_, err := a.run("k", func(context.Context) ([]byte, error) {
		cancel()
		testkit.Eventually(t, "the connection is back in the pool", func() bool { return a.db.Stats().InUse == 0 })
		return nil, nil
	})
	require.Error(t, err)
	testkit.Eventually(t, "the key is free", func() bool { _, err := a.replica().run("k", a.pay); return err == nil })
}

// TestSessionIsLeftAsItWas: its lock is released, and it keeps its LAST_INSERT_ID and its autocommit.
func TestSessionIsLeftAsItWas(t *testing.T) {
	a := newApp(t, databases[1])
	a.db.SetMaxOpenConns(1)
	a.Runner = a.InSQLTx(nil)
	a.must("CREATE TABLE orders (id int PRIMARY KEY AUTO_INCREMENT) AUTO_INCREMENT = 500")
	a.must("INSERT INTO orders VALUES ()")
	for _, end := range []error{errWork, nil} {
		_, err := a.run("k", func(ctx context.Context) ([]byte, error) {
			for _, want := range []bool{true, false} {
				first, err := a.First(ctx, DB(ctx, a.db), "billing", idem.ID("m"))
				require.NoError(t, err)
				assert.Equal(t, want, first)
				batch, err := a.FirstBatch(ctx, DB(ctx, a.db), "billing", []idem.Identity{idem.ID("m"), idem.ID("n")})
				require.NoError(t, err)
				assert.Equal(t, []bool{false, want}, batch)
			}
			return nil, end
		})
		require.ErrorIs(t, err, end)
		assert.Equal(t, 1, a.count("DUAL WHERE LAST_INSERT_ID() = 500 AND @@autocommit"))
	}
}

// TestPoolWithoutAutocommit: claims are committed all the same.
func TestPoolWithoutAutocommit(t *testing.T) {
	t.Parallel()
	a := newAppOn(t, openMySQL(t, func(c *mysql.Config) { c.Params = map[string]string{"autocommit": "0"} }), MySQL)
	require.NoError(t, a.Complete(t.Context(), claimOf("k"), []byte("paid"), long))
	a.db.SetMaxIdleConns(0) // closes them
	a.db.SetMaxIdleConns(poolSize)
	a.again("k", "paid")
	idemtest.TestStore(t, func(*testing.T) idemstore.Store { return a.Store })
	a.Runner = a.InSQLTx(nil)
	a.first("k2", a.payThroughDB)
	assert.Zero(t, a.count("DUAL WHERE @@autocommit"))
}

// TestReplicasSweepAtOnce: deletions deadlock neither with one another, nor with claims that take
// expired rows over.
func TestReplicasSweepAtOnce(t *testing.T) {
	testkit.Slow(t) // a deadlock would show only by luck
	t.Parallel()
	a := newApp(t, databases[1])
	ids := make([]idem.Identity, 9000)
	for i := range ids {
		ids[i] = idem.ID(fmt.Sprint(i))
	}
	require.NoError(t, plain(a.db)(t.Context(), func(_ context.Context, tx Tx) error {
		_, err := New(a.db, MySQL, WithWindow(time.Microsecond)).FirstBatch(t.Context(), tx, "billing", ids)
		return err
	}))
	var replicas sync.WaitGroup
	for range 3 {
		replicas.Go(func() {
			for range 4 {
				_, err := a.sweep(t.Context())
				assert.NoError(t, err)
			}
		})
	}
	for _, id := range ids[:200] {
		assert.NoError(t, plain(a.db)(t.Context(), func(_ context.Context, tx Tx) error {
			_, err := a.First(t.Context(), tx, "billing", id)
			return err
		}))
	}
	replicas.Wait()
	assert.Equal(t, 200, a.count("idem_claims WHERE expires_at > UTC_TIMESTAMP(6)"))
}

// TestStoreTakesNoSnapshot: at REPEATABLE READ the first plain SELECT fixes what all later ones see.
// If that were the store's, work that locks an account and then sums its payments would miss some.
func TestStoreTakesNoSnapshot(t *testing.T) {
	a := newApp(t, databases[1])
	seesLatest := func(ctx context.Context, after string) ([]byte, error) {
		a.must("INSERT INTO payments VALUES ('concurrent')")
		var seen int
		err := DB(ctx, a.db).QueryRowContext(ctx, "SELECT count(*) FROM payments").Scan(&seen)
		assert.Equal(t, a.payments(), seen, after)
		return nil, err
	}
	for _, name := range []string{"a new batch", "a batch with a duplicate"} {
		a.first(name, func(ctx context.Context) ([]byte, error) {
			_, err := a.FirstBatch(ctx, DB(ctx, a.db), "billing", []idem.Identity{idem.ID("m"), idem.ID(name)})
			require.NoError(t, err)
			return seesLatest(ctx, name)
		})
	}

	var bystander *sql.Conn // keeps the connection that has the lock
	_, err := a.run("k", func(ctx context.Context) (_ []byte, err error) {
		tx, _ := TxFrom(ctx, a.db)
		require.NoError(t, tx.Rollback())
		bystander, err = a.db.Conn(t.Context())
		return nil, err
	})
	require.ErrorContains(t, err, textEnded)
	defer bystander.Close()
	a.first("k", func(ctx context.Context) ([]byte, error) { return seesLatest(ctx, "an abandoned lock") })
}

func TestTableBehindAView(t *testing.T) {
	a := newApp(t, databases[1])
	a.must("RENAME TABLE idem_claims TO billing_claims")
	a.must("CREATE VIEW idem_claims AS SELECT * FROM billing_claims")
	a.first("k", a.pay)
	a.again("k", "paid")
	assert.NoError(t, a.Migrate(t.Context()))
	require.NoError(t, a.Complete(t.Context(), claimOf("expired"), nil, time.Nanosecond))
	testkit.Eventually(t, "the expired claim is deleted", func() bool {
		_, err := a.sweep(t.Context())
		return assert.NoError(t, err) && a.count("billing_claims") == 1
	})
}

func TestKeepCountsFromTheEndOfLongWork(t *testing.T) {
	a := newApp(t, databases[1])
	_, err := a.Run(t.Context(), claimOf("k"), time.Microsecond, func(ctx context.Context) ([]byte, error) {
		return nil, a.sql(ctx, "UPDATE idem_claims SET expires_at = '2100-01-01'")
	})
	require.NoError(t, err)
	assert.Zero(t, a.count("idem_claims WHERE expires_at = '2100-01-01'"))
}

func TestFailureAfterTheCommitIsLogged(t *testing.T) {
	var proxy *testproxy.Proxy
	s := newSubject(t, MySQL, func(addr string) string {
		proxy = testproxy.New(t, addr)
		return proxy.Addr()
	})
	proxy.FailWhen(func(request []byte) bool { return bytes.Contains(request, []byte("SET autocommit = 1")) }, testproxy.CutRequest)
	_, err := s.Runner.Run(t.Context(), claimOf("k"), long, func(context.Context) ([]byte, error) { return nil, nil })
	require.NoError(t, err)
	assert.Len(t, s.Log.Lines("after its commit"), 1)
}
