package sqlstore_test

import (
	"context"
	"database/sql"
	"fmt"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	"github.com/idem-go/idem/idemstore/internal/storetest"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

var hangingStatement = map[string]string{
	"PostgreSQL": "SELECT pg_sleep(0.2)",
	"MySQL":      "SELECT sleep(0.2)",
	"SQLite":     "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1e5) SELECT count(*) FROM n",
}

func TestInboxAndOnce(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		storetest.EachLayout(t, d.testInboxAndOnce)
	})
}

func (d database) testInboxAndOnce(t *testing.T, layout idemstore.ClaimLayout) {
	db, proxy := openBehindProxy(t, d)
	a := newAppOn(t, db, d.dialect)
	store := New(db, d.dialect, WithWindow(inboxtest.Window), WithClaimLayout(layout))
	outbox := NewOutbox(db, d.dialect, "billing")
	require.NoError(t, outbox.Migrate(t.Context()))
	inboxtest.Run(t, inboxtest.Database{
		Store:       store,
		Layout:      layout,
		Runner:      store.InSQLTx(nil),
		Outbox:      outbox,
		Enqueuer:    outbox.Enqueuer(db),
		Rows:        a.payments,
		AfterCommit: AfterCommit,
		Proxy:       proxy,
		Insert: func(ctx context.Context) error {
			_, err := DB(ctx, db).ExecContext(ctx, "INSERT INTO payments VALUES ('x')")
			return err
		},
		Hang: func(ctx context.Context) error {
			_, err := DB(ctx, db).ExecContext(ctx, hangingStatement[nameOf(d.dialect)])
			return err
		},
		Fail: func(ctx context.Context) error {
			return execScript(ctx, DB(ctx, db), "INSERT INTO payments VALUES ('too', 'many')")
		},
		First: func(consumer string, id idem.Identity) (first bool) {
			require.NoError(t, plain(db)(t.Context(), func(ctx context.Context, tx Tx) (err error) {
				first, err = store.First(ctx, tx, consumer, id)
				return err
			}))
			return first
		},
	})
}

func TestQuerySlowerThanTheReadTimeoutIsRejected(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	var config *mysql.Config
	newAppOn(t, openMySQL(t, func(c *mysql.Config) { config = c.Clone() }), MySQL)
	config.ReadTimeout, config.Logger = 300*time.Millisecond, &mysql.NopLogger{}
	connector, err := mysql.NewConnector(config)
	require.NoError(t, err)
	db, runs := closed(t, sql.OpenDB(connector)), 0
	handle := idemstore.Inbox(New(db, MySQL).InSQLTx(nil), "billing", func(ctx context.Context, _ *inboxtest.Delivery) error {
		runs++
		return execScript(ctx, DB(ctx, db), "SELECT sleep(5)")
	})
	require.Equal(t, "rejected", inboxtest.Receive(handle, "", nil))
	require.Equal(t, 3, runs)
}

func TestAPanicUsesAnAttemptEvenIfBeginRecoversIt(t *testing.T) {
	t.Parallel()
	a := newApp(t, databases[2])
	runner := a.InTx(func(ctx context.Context, work func(context.Context, Tx) error) (err error) {
		defer func() {
			if v := recover(); v != nil {
				err = fmt.Errorf("recovered: %v", v)
			}
		}()
		return plain(a.db)(ctx, work)
	})
	fixed := false
	handle := func(context.Context, *inboxtest.Delivery) error {
		if !fixed {
			panic("bug")
		}
		return nil
	}
	handleAll := func(ctx context.Context, batch []*inboxtest.Delivery) error { return handle(ctx, batch[0]) }
	for name, inbox := range map[string]inboxtest.Handler{
		"Inbox":      idemstore.Inbox(runner, "billing", handle),
		"BatchInbox": idemstore.BatchInbox(runner, "billing", handleAll, idem.BatchOptions{}),
	} {
		t.Run(name, func(t *testing.T) {
			fixed = false
			require.Equal(t, "rejected", inboxtest.Receive(inbox, name, func() { fixed = true }))
		})
	}
}

// A session lock would be marked as abandoned, by a row that stays for a year.
func TestABatchThatGivesUpWaitingLeavesNoRow(t *testing.T) {
	t.Parallel()
	a, messages := newApp(t, databases[1]), []idem.Identity{idem.ID("held")}
	require.NoError(t, plain(a.db)(t.Context(), func(ctx context.Context, tx Tx) error {
		if _, err := a.FirstBatch(ctx, tx, "billing", messages); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		err := a.Runner.(idemstore.BatchRunner).RunBatch(ctx, "billing", messages, long, func(context.Context, []bool) error { return nil })
		require.ErrorIs(t, err, context.DeadlineExceeded)
		return nil
	}))
	require.Equal(t, 1, a.count("idem_claims"))
}

func TestReadOnlyConnectionOfBeginIsDiscarded(t *testing.T) {
	a := newApp(t, databases[1])
	a.db.SetMaxOpenConns(1)
	a.must("SET SESSION TRANSACTION READ ONLY")
	_, err := idemstore.Once(t.Context(), a.Runner, claimOf("k"), long, a.pay)
	require.ErrorIs(t, err, idemstore.ErrUnavailable)
	a.first("k", a.pay)
}

func TestWorkMayOutlastTheCallTimeout(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	a := newApp(t, databases[0])
	a.Runner = New(a.db, PostgreSQL, WithCallTimeout(2*time.Second)).InTx(plain(a.db))
	a.first("k", func(ctx context.Context) ([]byte, error) { return nil, a.sql(ctx, "SELECT pg_sleep(2.5)") })
}

func TestConnectingMayTakeLongerThanACall(t *testing.T) {
	t.Parallel()
	var config *pgx.ConnConfig
	admin := openPostgresWith(t, func(c *pgx.ConnConfig) { config = c })
	newAppOn(t, admin, PostgreSQL)
	migratedOutbox(t, admin, PostgreSQL)
	type hastyKey struct{}
	slow := stdlib.OptionAfterConnect(func(ctx context.Context, _ *pgx.Conn) error {
		if expire, hasty := ctx.Value(hastyKey{}).(func()); hasty {
			expire()
			<-ctx.Done()
		}
		return ctx.Err()
	})
	// Each caller's deadline is shorter than connecting takes. The keys are what their errors say.
	for text, call := range map[string]func(context.Context, *Store) error{
		"look-up": func(ctx context.Context, s *Store) error { _, _, err := s.Lookup(ctx, claimOf("k").ID); return err },
		"lease": func(ctx context.Context, s *Store) error {
			_, err := s.Outbox("events").Acquire(ctx, "relay", time.Hour)
			return err
		},
		"fetch": func(ctx context.Context, s *Store) error {
			_, err := s.Outbox("events").Fetch(ctx, idemoutbox.Scan{Limit: 1, MaxBytes: 1})
			return err
		},
		"no connection": func(ctx context.Context, s *Store) error {
			_, err := s.InSQLTx(nil).Run(ctx, idemstore.Claim{}, time.Hour, func(context.Context) ([]byte, error) { return nil, nil })
			return err
		},
	} {
		t.Run(text, func(t *testing.T) {
			t.Parallel()
			db := closed(t, stdlib.OpenDB(*config, slow))
			store := New(db, PostgreSQL)
			hastyCall := func() error {
				ctx, expire := storetest.WithExpiry(t.Context())
				return call(context.WithValue(ctx, hastyKey{}, expire), store)
			}
			err := hastyCall()
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.ErrorContains(t, err, text)
			testkit.Eventually(t, "the store connects in the background", func() bool { return db.Stats().Idle > 0 })
			require.NoError(t, hastyCall())
		})
	}
}

// openBehindProxy is d.open with a proxy in front of the server, if there is a server.
func openBehindProxy(t *testing.T, d database) (db *sql.DB, proxy *testproxy.Proxy) {
	switch nameOf(d.dialect) {
	case "MySQL":
		db = openMySQL(t, func(config *mysql.Config) {
			proxy = testproxy.New(t, config.Addr)
			config.Addr, config.Logger = proxy.Addr(), &mysql.NopLogger{}
		})
	case "PostgreSQL":
		db = openPostgresVia(t, func(addr string) string {
			proxy = testproxy.New(t, addr)
			return proxy.Addr()
		})
	default:
		db = d.open(t)
	}
	return db, proxy
}
