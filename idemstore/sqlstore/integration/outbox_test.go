package sqlstore_test

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"net/url"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

func migratedOutbox(t *testing.T, db *sql.DB, dialect Dialect) *Outbox {
	outbox := NewOutbox(db, dialect, t.Name())
	require.NoError(t, outbox.Migrate(t.Context()))
	return outbox
}

func inOutboxTx(ctx context.Context, db *sql.DB, outbox *Outbox, work func(idemtest.EnqueueFunc) error) error {
	return plain(db)(ctx, func(ctx context.Context, tx Tx) error {
		return work(func(msgs ...idemoutbox.Message) error { return outbox.Enqueue(ctx, tx, msgs...) })
	})
}

func commitMessages(t *testing.T, db *sql.DB, outbox *Outbox, msgs ...idemoutbox.Message) {
	require.NoError(t, inOutboxTx(t.Context(), db, outbox, func(enqueue idemtest.EnqueueFunc) error { return enqueue(msgs...) }))
}

// startRelay runs relay until the test ends.
func startRelay(t *testing.T, relay *idemoutbox.Relay) {
	relay.Lease, relay.Timeout = time.Hour, time.Hour
	done := make(chan error)
	go func() { done <- relay.Run(t.Context()) }()
	t.Cleanup(func() { require.NoError(t, <-done) })
}

var confirmAll = idemoutbox.PublisherFunc(func(_ context.Context, msgs []idemoutbox.Message) []error {
	return make([]error, len(msgs))
})

func awaitBacklog(t *testing.T, outbox *Outbox, backlog, parked int64) {
	t.Helper()
	testkit.Eventually(t, fmt.Sprint("a backlog of ", backlog, ", with ", parked, " parked"), func() bool {
		stats, err := outbox.Stats(t.Context())
		return err == nil && stats.Backlog == backlog && stats.Parked == parked
	})
}

func outboxSuite(t *testing.T, db *sql.DB, dialect Dialect) {
	migratedOutbox(t, db, dialect)
	idemtest.TestOutbox(t, func(_ *testing.T, name string) idemtest.OutboxSetup {
		outbox := NewOutbox(db, dialect, name)
		return idemtest.OutboxSetup{
			Store: outbox,
			Admin: outbox,
			InTx: func(ctx context.Context, work func(idemtest.EnqueueFunc) error) error {
				return inOutboxTx(ctx, db, outbox, work)
			},
			SingleWriter: nameOf(dialect) == "SQLite" || db.Stats().MaxOpenConnections == 1,
		}
	})
}

func TestOutbox(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		spareSQLite(t, d.dialect)
		outboxSuite(t, d.open(t), d.dialect)
	})
}

func TestOutboxWithOneConnection(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		spareSQLite(t, d.dialect)
		db := d.open(t)
		db.SetMaxOpenConns(1)
		outboxSuite(t, db, d.dialect)
	})
}

func TestOutboxWithUnusualMySQLSessions(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	isolation := "transaction_isolation"
	if _, err := openMySQL(t, nil).ExecContext(t.Context(), "DO @@"+isolation); err != nil {
		isolation = "tx_isolation" // MariaDB before 11.1
	}
	for name, change := range map[string]func(*mysql.Config){
		"no autocommit, three-byte UTF-8": func(c *mysql.Config) {
			c.Params, c.Collation = map[string]string{"autocommit": "0", "time_zone": "'+09:00'"}, "utf8_general_ci"
		},
		"dirty reads, interpolation": func(c *mysql.Config) {
			c.Params, c.InterpolateParams, c.ClientFoundRows = map[string]string{isolation: "'READ-UNCOMMITTED'"}, true, true
		},
	} {
		t.Run(name, func(t *testing.T) { outboxSuite(t, openMySQL(t, change), MySQL) })
	}
}

func TestOutboxOnMySQLReadsAPageNotTheBacklog(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	for _, keys := range []int{20, 400, 4000} {
		ctx, db := t.Context(), openMySQL(t, nil)
		db.SetMaxOpenConns(1) // the counters are the session's
		outbox := migratedOutbox(t, db, MySQL)
		msgs := make([]idemoutbox.Message, 4000)
		for i := range msgs {
			msgs[i] = idemoutbox.Message{Topic: "t", Key: fmt.Sprint(i % keys)}
		}
		commitMessages(t, db, outbox, msgs...)
		require.NoError(t, execScript(ctx, db, "ANALYZE TABLE idem_outbox")) // as InnoDB does within seconds

		reads := func() (total int) {
			require.NoError(t, scanRows(ctx, db, "SHOW SESSION STATUS LIKE 'Handler_read%'", nil, func(rows *sql.Rows) error {
				var n int
				err := rows.Scan(new(string), &n)
				total += n
				return err
			}))
			return total
		}
		before := reads()
		page, err := outbox.Fetch(ctx, idemoutbox.Scan{Limit: 10, MaxBytes: 1 << 20})
		require.NoError(t, err)
		require.Len(t, page.Records, 10)
		require.Less(t, reads()-before, 300, "%d keys", keys)

		before = reads()
		run := idemoutbox.Scan{After: math.MaxInt64, Limit: 10, MaxBytes: 1 << 20, Focus: &idemoutbox.Focus{Keys: []string{"0", "1"}, Depth: 3}}
		require.Len(t, fetch(t, outbox, run).Records, 2*min(3, len(msgs)/keys))
		require.Less(t, reads()-before, 150, "runs among %d keys", keys)
	}
}

func TestOutboxOnSQLiteSeeksAfterStatisticsOfOneRow(t *testing.T) {
	t.Parallel()
	ctx, db := t.Context(), openSQLite(t)
	db.SetMaxOpenConns(1) // the counter is the connection's
	outbox := migratedOutbox(t, db, SQLite)
	msgs := make([]idemoutbox.Message, 1000)
	for i := range msgs {
		msgs[i] = idemoutbox.Message{Topic: "t", Key: fmt.Sprint(i), Body: make([]byte, 1000)}
	}
	commitMessages(t, db, outbox, msgs[0])
	require.NoError(t, execScript(ctx, db, "ANALYZE"))
	commitMessages(t, db, outbox, msgs[1:]...)

	pagesRead := func() (pages int) {
		conn, err := db.Conn(ctx)
		require.NoError(t, err)
		defer conn.Close()
		require.NoError(t, conn.Raw(func(driverConn any) (err error) {
			pages, _, err = driverConn.(sqlite.DBStatus).Status(sqlite.DBStatusCacheHit, false)
			return err
		}))
		return pages
	}
	before := pagesRead()
	require.Len(t, fetch(t, outbox, idemoutbox.Scan{Limit: 100, MaxBytes: 1 << 20}).Records, 100)
	require.Less(t, pagesRead()-before, 2000, "the table has over 300 pages")
}

func TestOutboxLeaseIsFreeAfterTheClockIsSetBack(t *testing.T) {
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		outbox := migratedOutbox(t, a.db, d.dialect)
		acquire := func(token string) bool {
			held, err := outbox.Acquire(t.Context(), token, time.Hour)
			require.NoError(t, err)
			return held
		}
		require.True(t, acquire("old"))
		require.NoError(t, outbox.Release(t.Context(), "old"))
		a.must("UPDATE idem_outbox_leases SET expires_at = '2100-01-01'") // on SQLite, text is above any number
		require.True(t, acquire("new"))
		require.False(t, acquire("third"))
	})
}

// The relay deletes the messages that the drain's own Fetch has chosen.
func TestOutboxDrainEndsWithTheLastMessage(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		spareSQLite(t, d.dialect)
		a := newApp(t, d)
		outbox := migratedOutbox(t, a.db, d.dialect)
		commitMessages(t, a.db, outbox, keyed(strings.Repeat("a ", 100))...)
		stopped, stop := context.WithCancel(t.Context())
		stop()
		relay := &idemoutbox.Relay{Store: outbox, Publisher: confirmAll, Drain: testkit.Patience, BatchSize: 1, PollInterval: time.Millisecond}
		require.NoError(t, relay.Run(stopped))
		require.Zero(t, a.count("idem_outbox"))
	})
}

// The command's tests have each finding. This is the way from Go.
func TestAFailingMessageIsDiagnosedAndDiscarded(t *testing.T) {
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		outbox := migratedOutbox(t, a.db, d.dialect)
		kinds := func() (kinds []idemstore.FindingKind) {
			claims, err := a.Diagnose(t.Context())
			require.NoError(t, err)
			outboxes, err := a.DiagnoseOutboxes(t.Context())
			require.NoError(t, err)
			for _, finding := range append(claims, outboxes...) {
				if finding.Kind != idemstore.FindingCopies { // those of other tests
					kinds = append(kinds, finding.Kind)
				}
			}
			return kinds
		}
		require.Empty(t, kinds())
		commitMessages(t, a.db, outbox, keyed("a1")...)
		fail(t, outbox, idemoutbox.Failure{Attempts: 10}, fetch(t, outbox, idemoutbox.Scan{Limit: 1, MaxBytes: 100}).Records...)
		require.Equal(t, []idemstore.FindingKind{idemstore.FindingNoRelay, idemstore.FindingFailing}, kinds())
		for rec, err := range outbox.AllFailing(t.Context()) {
			require.NoError(t, err)
			_, err = outbox.DiscardFailing(t.Context(), rec.Seq)
			require.NoError(t, err)
		}
		require.Zero(t, a.count("idem_outbox"))
	})
}

func TestOutboxMigrate(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		ctx, db := t.Context(), d.open(t)
		outbox := NewOutbox(db, d.dialect, "billing")
		_, err := outbox.Stats(ctx)
		require.ErrorContains(t, err, "Outbox.Migrate creates the tables")

		errs := make(chan error, 4)
		for range cap(errs) {
			go func() { errs <- outbox.Migrate(ctx) }()
		}
		for range cap(errs) {
			require.NoError(t, <-errs)
		}

		_, err = db.ExecContext(ctx, "ALTER TABLE idem_outbox DROP COLUMN topic")
		require.NoError(t, err)
		require.ErrorContains(t, outbox.Migrate(ctx), "topic")
	})
}

func TestOutboxInAnotherSchema(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		db, schema := d.open(t), testkit.Name()+"\"`@outbox"
		switch quoted := d.quote(schema); nameOf(d.dialect) {
		case "PostgreSQL":
			scratch(t, d.open(t), "CREATE SCHEMA "+quoted, "DROP SCHEMA "+quoted+" CASCADE")
		case "MySQL":
			scratch(t, d.open(t), "CREATE DATABASE "+quoted, "DROP DATABASE "+quoted)
		case "SQLite":
			db.SetMaxOpenConns(1)
			_, err := db.ExecContext(t.Context(), "ATTACH ':memory:' AS "+quoted)
			require.NoError(t, err)
		}
		outbox := New(db, d.dialect, WithSchema(schema)).Outbox(t.Name())
		require.NoError(t, outbox.Migrate(t.Context()))
		commitMessages(t, db, outbox, idemoutbox.Message{Topic: "t"})
		awaitBacklog(t, migratedOutbox(t, db, d.dialect), 0, 0)

		startRelay(t, &idemoutbox.Relay{Store: outbox, Publisher: confirmAll})
		awaitBacklog(t, outbox, 0, 0)
	})
}

func TestOutboxMigrateNamesAMissingIndex(t *testing.T) {
	t.Parallel()
	db := openMySQL(t, nil)
	outbox := migratedOutbox(t, db, MySQL)
	_, err := db.ExecContext(t.Context(), "DROP INDEX idem_outbox_lanes ON idem_outbox")
	require.NoError(t, err)
	require.ErrorContains(t, outbox.Migrate(t.Context()), "lacks the index idem_outbox_lanes")
}

func TestOutboxMigrateOnlyReadsAfterOutboxSchema(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "test.db")
	_, err := openFile(t, path, nil).ExecContext(t.Context(), SQLite.OutboxSchema())
	require.NoError(t, err)
	migratedOutbox(t, openFile(t, path, url.Values{"mode": {"ro"}}), SQLite)
}

func TestOutboxRefusesBadArguments(t *testing.T) {
	t.Parallel()
	ctx, db := t.Context(), openSQLite(t)
	outbox := migratedOutbox(t, db, SQLite)
	m := idemoutbox.Message{Topic: "t"}

	missing, _ := TxFrom(ctx, db)
	require.ErrorContains(t, outbox.Enqueue(ctx, missing, m), "nil transaction")
	require.ErrorContains(t, outbox.Enqueue(ctx, db, m), "not a transaction")
	_, err := outbox.Parked(ctx, 0, 0)
	require.ErrorContains(t, err, "the limit is 0, but must be at least 1")

	misnamed := NewOutbox(db, SQLite, strings.Repeat("n", 256))
	require.ErrorContains(t, misnamed.Migrate(ctx), "256 bytes; the limit is 255")
	err = inOutboxTx(ctx, db, misnamed, func(enqueue idemtest.EnqueueFunc) error { return enqueue(m) })
	require.ErrorContains(t, err, "256 bytes; the limit is 255")
	awaitBacklog(t, outbox, 0, 0)
}

// Other releases and Debezium read these columns, and a key's order depends on its lane.
func TestOutboxStoredFormat(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		db := d.open(t)
		commitMessages(t, db, migratedOutbox(t, db, d.dialect),
			idemoutbox.Message{ID: "1", Topic: "billed", Key: "abc", Headers: map[string]string{"a": "b"}, Body: []byte("body")})
		var got [8]string
		require.NoError(t, db.QueryRowContext(t.Context(), "SELECT id, topic, msg_key, headers, body, size, lane, state FROM idem_outbox").
			Scan(&got[0], &got[1], &got[2], &got[3], &got[4], &got[5], &got[6], &got[7]))
		const lane int64 = 0xba7816bf8f01cfea >> 1 // the start of SHA-256("abc")
		require.Equal(t, [8]string{"1", "billed", "abc", `{"a":"b"}`, "body", "16", fmt.Sprint(lane), "pending"}, got)
	})
}

func TestOutboxParksACorruptRowUntilItIsRepaired(t *testing.T) {
	t.Parallel()
	ctx, db := t.Context(), openSQLite(t)
	outbox := migratedOutbox(t, db, SQLite)
	commitMessages(t, db, outbox, idemoutbox.Message{ID: "edited", Topic: "t"}, idemoutbox.Message{Topic: "t"})
	_, err := db.ExecContext(ctx, "UPDATE idem_outbox SET headers = '{' WHERE id = 'edited'")
	require.NoError(t, err)

	startRelay(t, &idemoutbox.Relay{Store: outbox, Publisher: confirmAll})
	awaitBacklog(t, outbox, 1, 1)
	parked, err := outbox.Parked(ctx, 0, 1)
	require.NoError(t, err)
	require.Contains(t, parked[0].LastError, "headers is not a JSON object")

	_, err = db.ExecContext(ctx, "UPDATE idem_outbox SET headers = '{}'")
	require.NoError(t, err)
	_, err = outbox.Retry(ctx, parked[0].Seq)
	require.NoError(t, err)
	awaitBacklog(t, outbox, 0, 0)
}

func TestOutboxCommitWakesTheRelay(t *testing.T) {
	t.Parallel()
	db := openSQLite(t)
	store, outbox := New(db, SQLite), migratedOutbox(t, db, SQLite)
	require.NoError(t, store.Migrate(t.Context()))
	startRelay(t, &idemoutbox.Relay{Store: outbox, Publisher: confirmAll, PollInterval: time.Hour})

	for range 5 {
		_, err := store.InSQLTx(nil).Run(t.Context(), idemstore.Claim{}, time.Hour, func(ctx context.Context) ([]byte, error) {
			return nil, outbox.Enqueue(ctx, DB(ctx, db), idemoutbox.Message{Topic: "t"})
		})
		require.NoError(t, err)
		awaitBacklog(t, outbox, 0, 0)
	}
}

func TestOutboxMigratesWithoutPLpgSQL(t *testing.T) {
	t.Parallel()
	db, err := sql.Open("pgx", testkit.PostgresDatabase(t))
	require.NoError(t, err)
	require.NoError(t, execScript(t.Context(), closed(t, db), "DROP EXTENSION plpgsql"))
	require.NoError(t, NewOutbox(db, PostgreSQL, "events").Migrate(t.Context()))
}

func TestOutboxMigratesWithoutReadingTheLanguages(t *testing.T) {
	t.Parallel()
	db, err := sql.Open("pgx", testkit.PostgresDatabase(t))
	require.NoError(t, err)
	closed(t, db).SetMaxOpenConns(1) // for the role
	require.NoError(t, execScript(t.Context(), db,
		"REVOKE SELECT ON pg_language FROM PUBLIC", "GRANT CREATE ON SCHEMA public TO pg_monitor", "SET ROLE pg_monitor"))
	require.NoError(t, NewOutbox(db, PostgreSQL, "events").Migrate(t.Context()))
}
