package sqlstore_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

// attempts is a Publisher that records what it is given.
type attempts struct {
	result func(id string) error
	mu     sync.Mutex
	counts map[string]int
}

func relayTo(t *testing.T, outbox *Outbox, result func(id string) error) *attempts {
	a := &attempts{result: result, counts: map[string]int{}}
	startRelay(t, &idemoutbox.Relay{Store: outbox, Publisher: a, PollInterval: 20 * time.Millisecond, Logger: slog.New(slog.DiscardHandler)})
	return a
}

func (a *attempts) Publish(_ context.Context, msgs []idemoutbox.Message) (errs []error) {
	for _, m := range msgs {
		errs = append(errs, a.result(m.ID))
		a.mu.Lock()
		a.counts[m.ID]++
		a.mu.Unlock()
	}
	return errs
}

func (a *attempts) count(id string) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.counts[id]
}

// During Publish, the row gives way to a later one with its seq, as it does in a failover.
func TestOutboxWritesOnlyTheRowThatItRead(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		later := map[string]string{"PostgreSQL": "interval '1 microsecond'", "MariaDB": "INTERVAL 1 MICROSECOND", "SQLite": "1"}[d.name]
		for _, result := range []error{nil, idemoutbox.Permanent(errors.New("refused"))} {
			db := d.open(t)
			outbox := migratedOutbox(t, db, d.dialect)
			commitMessages(t, db, outbox, keyed("a1 b1")...)
			published := relayTo(t, outbox, func(id string) error {
				if id != "a1" {
					return nil
				}
				_, err := db.ExecContext(t.Context(), "UPDATE idem_outbox SET id = 'a2', created_at = created_at + "+later+" WHERE id = 'a1'")
				assert.NoError(t, err)
				return result
			})
			awaitBacklog(t, outbox, 0, 0)
			require.Equal(t, 1, published.count("a2"))
		}
	})
}

func TestOutboxWritesNoRowOfAnother(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		db := d.open(t)
		outbox, other := migratedOutbox(t, db, d.dialect), NewOutbox(db, d.dialect, "other")
		commitMessages(t, db, outbox, keyed("a1")...)
		scan := idemoutbox.Scan{Limit: 10, MaxBytes: 1000}
		rec := fetch(t, outbox, scan).Records[0]
		fail(t, other, idemoutbox.Failure{Attempts: 1, Park: true}, rec)
		require.NoError(t, other.Delete(t.Context(), []int64{rec.Seq}))
		require.Equal(t, "a1", idsOf(fetch(t, outbox, scan)))
	})
}

func TestOutboxLockedRowDelaysOnlyItsKey(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		if d.name == "SQLite" {
			t.Skip("a writer locks the whole database")
		}
		ctx, db := t.Context(), d.open(t)
		outbox := migratedOutbox(t, db, d.dialect)
		commitMessages(t, db, outbox, keyed("a1 b1 c1 d1 a2 b2 c2 d2")...)
		heads := fetch(t, outbox, idemoutbox.Scan{Limit: 10, MaxBytes: 1000}).Records
		fail(t, outbox, idemoutbox.Failure{Attempts: 1}, heads...)

		operator, err := db.BeginTx(ctx, nil)
		require.NoError(t, err)
		defer operator.Rollback()
		for _, rec := range heads[:2] {
			_, err = operator.ExecContext(ctx, fmt.Sprint("UPDATE idem_outbox SET topic = 'fixed' WHERE seq = ", rec.Seq))
			require.NoError(t, err)
		}

		// Delete and Fail each get a locked row and a free one.
		var failedA, failedC atomic.Bool
		published := relayTo(t, outbox, func(id string) error {
			if id == "a1" && !failedA.Swap(true) || id == "c1" && !failedC.Swap(true) {
				return errors.New("no route")
			}
			return nil
		})
		awaitBacklog(t, outbox, 4, 0)
		require.Equal(t, 1, published.count("a1"))
		_, err = db.ExecContext(ctx, "UPDATE idem_outbox_leases SET token = token")
		require.NoError(t, err, "the lease is locked")

		require.NoError(t, operator.Commit())
		awaitBacklog(t, outbox, 0, 0)
		require.Equal(t, 1, published.count("b1"))
	})
}

// processList is the table of the server's sessions. On MySQL 9, a query of the one in information_schema
// can fail while any session runs a statement with binary text. MariaDB has only that one.
const processList = "/*!80022 performance_schema.processlist */ /*M! information_schema.processlist */"

// SKIP LOCKED doesn't help against the lock on a gap of an index.
func TestOutboxKeepsItsLeaseWhileAWriteWaitsOnMySQL(t *testing.T) {
	t.Parallel()
	ctx, db := t.Context(), openMySQL(t, nil)
	outbox := migratedOutbox(t, db, MySQL)
	commitMessages(t, db, outbox, keyed("a1")...)
	_, err := outbox.Acquire(ctx, "holder", time.Hour)
	require.NoError(t, err)
	operator, err := db.BeginTx(ctx, nil)
	require.NoError(t, err)
	defer operator.Rollback()
	_, err = operator.ExecContext(ctx, "UPDATE idem_outbox FORCE INDEX (idem_outbox_lanes) SET topic = 'fixed' WHERE outbox = ? AND state = 'retrying'", outbox.Name())
	require.NoError(t, err)

	failed := make(chan error, 1)
	go func() { failed <- outbox.Fail(ctx, "holder", []idemoutbox.Failure{{Seq: 1, Attempts: 1}}) }()
	testkit.Eventually(t, "the write waits", func() bool {
		return db.QueryRowContext(ctx, "SELECT 1 FROM "+processList+" WHERE db = DATABASE() AND info LIKE 'UPDATE%'").Scan(new(int)) == nil
	})
	held, err := outbox.Acquire(ctx, "holder", time.Hour)
	require.NoError(t, err)
	require.True(t, held)
	require.NoError(t, operator.Commit())
	require.NoError(t, <-failed)
}

func TestOutboxDiscardsAReadOnlyConnection(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		demote, ok := map[string]string{"PostgreSQL": "SET default_transaction_read_only = on", "MariaDB": "SET SESSION TRANSACTION READ ONLY"}[d.name]
		if !ok {
			t.Skip("it has no failover")
		}
		db := d.open(t)
		db.SetMaxOpenConns(1)
		outbox := migratedOutbox(t, db, d.dialect)
		commitMessages(t, db, outbox, keyed("a1 a2")...)
		published := relayTo(t, outbox, func(string) error {
			_, err := db.ExecContext(t.Context(), demote)
			return err
		})
		awaitBacklog(t, outbox, 0, 0)
		require.Equal(t, 1, published.count("a1"))
	})
}

// The manual's wiring for SQLite: the relay gets its turns at the one connection.
func TestOutboxKeepsUpWithABusyWriterOnSQLite(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	db := openSQLite(t)
	db.SetMaxOpenConns(1)
	store, outbox := New(db, SQLite), migratedOutbox(t, db, SQLite)
	require.NoError(t, store.Migrate(t.Context()))
	published := relayTo(t, outbox, func(string) error { return nil })

	const messages = 300
	for range messages {
		_, err := store.InSQLTx(nil).Run(t.Context(), idemstore.Claim{}, time.Hour, func(ctx context.Context) ([]byte, error) {
			time.Sleep(5 * time.Millisecond) // the work
			return nil, outbox.Enqueue(ctx, DB(ctx, db), keyed("a")...)
		})
		require.NoError(t, err)
	}
	require.Greater(t, published.count("a"), messages*2/3)
}

func TestOutboxDeleteSkipsALockedRow(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		if d.name == "SQLite" {
			t.Skip("a writer locks the whole database")
		}
		ctx, db := t.Context(), d.open(t)
		outbox := migratedOutbox(t, db, d.dialect)
		commitMessages(t, db, outbox, keyed("a1 b1")...)
		heads := fetch(t, outbox, idemoutbox.Scan{Limit: 10, MaxBytes: 1000}).Records

		operator, err := db.BeginTx(ctx, nil)
		require.NoError(t, err)
		defer operator.Rollback()
		_, err = operator.ExecContext(ctx, fmt.Sprint("UPDATE idem_outbox SET topic = 'fixed' WHERE seq = ", heads[0].Seq))
		require.NoError(t, err)

		var locked *idemoutbox.LockedError
		require.ErrorAs(t, outbox.Delete(ctx, []int64{heads[0].Seq, heads[1].Seq}), &locked)
		require.Equal(t, []int64{heads[0].Seq}, locked.Seqs)
		awaitBacklog(t, outbox, 1, 0)
	})
}
