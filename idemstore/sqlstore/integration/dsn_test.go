package sqlstore_test

import (
	"context"
	"database/sql"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

// withPrintedParams adds to dsn the parameters that a page of the manual prints after address.
func withPrintedParams(t *testing.T, dsn, page, address string) string {
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	match := regexp.MustCompile(regexp.QuoteMeta(address) + `\?(\S+)`).FindSubmatch(text)
	require.NotNil(t, match, "%s has no DSN for %s", page, address)
	if strings.Contains(dsn, "?") {
		return dsn + "&" + string(match[1])
	}
	return dsn + "?" + string(match[1])
}

// readmeDSN returns the README's DSN, for a database of the test's.
func readmeDSN(t *testing.T, dialect Dialect) string {
	switch nameOf(dialect) {
	case "PostgreSQL":
		_, dsn := testkit.PostgresSchema(t)
		return withPrintedParams(t, dsn, "../README.md", "postgres://app@db:5432/shop")
	case "MySQL":
		_, dsn := testkit.MySQLDatabase(t)
		return withPrintedParams(t, dsn, "../README.md", "app@tcp(db:3306)/shop")
	}
	return withPrintedParams(t, "file:"+filepath.Join(testkit.SQLiteDir(t), "shop.db"), "../README.md", "file:shop.db")
}

func openWithDriver(t *testing.T, driver, dsn string) *sql.DB {
	db, err := sql.Open(driver, dsn)
	require.NoError(t, err)
	t.Cleanup(func() { // for the same reason as in openFile
		testkit.Eventually(t, "the pool is closed", func() bool { return db.Stats().OpenConnections == 0 })
	})
	return closed(t, db)
}

func TestTheDSNsOfTheREADME(t *testing.T) {
	t.Parallel()
	for driver, c := range map[string]struct {
		dialect        Dialect
		settings, want string
	}{
		"pgx":      {PostgreSQL, "SHOW lock_timeout", "4s"},
		"postgres": {PostgreSQL, "SHOW lock_timeout", "4s"},
		"mysql":    {MySQL, "SELECT concat_ws(' ', @@lock_wait_timeout, @@innodb_lock_wait_timeout)", "5 5"},
		"sqlite": {
			SQLite, "SELECT concat_ws(' ', timeout, journal_mode, synchronous) FROM pragma_busy_timeout, pragma_journal_mode, pragma_synchronous",
			"10000 wal 2",
		},
	} {
		t.Run(driver, func(t *testing.T) {
			db := openWithDriver(t, driver, readmeDSN(t, c.dialect))
			testkit.Eventually(t, "a connection within the DSN's timeout", func() bool { return db.PingContext(t.Context()) == nil })
			var got string
			require.NoError(t, db.QueryRowContext(t.Context(), c.settings).Scan(&got))
			require.Equal(t, c.want, got)

			a, outbox := newAppOn(t, db, c.dialect), migratedOutbox(t, db, c.dialect)
			handle := idemstore.Inbox(a.InSQLTx(nil), "billing", func(ctx context.Context, _ *inboxtest.Delivery) error {
				if err := execScript(ctx, DB(ctx, db), "INSERT INTO payments VALUES ('x')"); err != nil {
					return err
				}
				return outbox.Enqueuer(db).Enqueue(ctx, idemoutbox.Message{Topic: "paid"})
			})
			require.NoError(t, handle(t.Context(), &inboxtest.Delivery{ID: "m"}))
			require.ErrorIs(t, handle(t.Context(), &inboxtest.Delivery{ID: "m"}), idem.ErrDuplicate)
			awaitBacklog(t, outbox, 1, 0)
			startRelay(t, &idemoutbox.Relay{Store: outbox, Publisher: confirmAll})
			awaitBacklog(t, outbox, 0, 0)
		})
	}
}

func TestBinaryParametersTakeJSONOnlyAsAString(t *testing.T) {
	t.Parallel()
	_, dsn := testkit.PostgresSchema(t)
	db := openWithDriver(t, "postgres", dsn+"&binary_parameters=yes")
	runner := newAppOn(t, db, PostgreSQL).InSQLTx(nil)
	handle := func(value any) error {
		_, err := idemstore.Do(t.Context(), runner, "billing", idem.ID("m"), func(ctx context.Context) error {
			_, err := DB(ctx, db).ExecContext(ctx, "SELECT $1::jsonb", value)
			return err
		})
		return err
	}
	require.ErrorContains(t, handle([]byte(`{}`)), "jsonb version")
	require.NoError(t, handle(`{}`))
}

func TestABackfillUsesNoAttempt(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	for driver, dialect := range map[string]Dialect{"pgx": PostgreSQL, "mysql": MySQL} {
		t.Run(driver, func(t *testing.T) {
			t.Parallel()
			db := openWithDriver(t, driver, readmeDSN(t, dialect))
			require.NoError(t, New(db, dialect).Migrate(t.Context()))
			require.NoError(t, execScript(t.Context(), db, "CREATE TABLE accounts (id int PRIMARY KEY, cents int)", "INSERT INTO accounts VALUES (0, 0)"))
			testBackfill(t, db, dialect)
		})
	}
}

// galeraDSN returns the DSN that the manual advises, for the bank on the first node.
func galeraDSN(t *testing.T) string {
	_, current := openGalera(t)
	config, err := mysql.ParseDSN(strings.Fields(os.Getenv("IDEM_GALERA_DSNS"))[0])
	require.NoError(t, err)
	require.NoError(t, current.QueryRowContext(t.Context(), "SELECT DATABASE()").Scan(&config.DBName))
	config.InterpolateParams = true
	return withPrintedParams(t, config.FormatDSN(), "../README.md", "app@tcp(db:3306)/shop")
}

func TestGaleraBackfillUsesNoAttempt(t *testing.T) {
	testBackfill(t, openDSN(t, galeraDSN(t)), MySQL)
}

func openVitessAsPrinted(t *testing.T, keyspace string) *sql.DB {
	dsn, _, _ := strings.Cut(testkit.VitessDSN(t, keyspace), "?")
	return openDSN(t, withPrintedParams(t, dsn, "../../../docs/vitess.md", "app@tcp(vtgate:3306)/shop"))
}

func TestVitessBackfillUsesNoAttempt(t *testing.T) {
	eachKeyspace(t, func(t *testing.T, name string) {
		openKeyspace(t, name)
		testBackfill(t, openVitessAsPrinted(t, name), Vitess)
	})
}

func TestVitessOutboxWithTheDSNOfTheManual(t *testing.T) {
	openKeyspace(t, "one")
	outboxSuite(t, openVitessAsPrinted(t, "one"), Vitess)
}

// testBackfill locks account 0 until each message has failed three times. That is more than its one
// attempt and the free retries for a lost connection can cover.
func testBackfill(t *testing.T, db *sql.DB, dialect Dialect) {
	const messages, update = 16, "UPDATE accounts SET cents = cents + 1 WHERE id = 0"
	db.SetMaxOpenConns(messages + 2)
	backfill, err := db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	require.NoError(t, execScript(t.Context(), backfill, update))

	runner := New(db, dialect).InSQLTx(&sql.TxOptions{Isolation: sql.LevelReadCommitted})
	var waiting, running sync.WaitGroup
	for n := range messages {
		waiting.Add(1)
		hasWaited, runs := sync.OnceFunc(waiting.Done), 0
		receiver := &idem.Receiver[*inboxtest.Delivery]{
			Handle: idemstore.Inbox(runner, "billing", func(ctx context.Context, _ *inboxtest.Delivery) error {
				if runs++; runs > 3 {
					hasWaited()
				}
				return execScript(ctx, DB(ctx, db), update)
			}),
			MaxAttempts: 1,
			Timeout:     testkit.ByTier(testkit.Patience, testkit.Patience, 10*time.Second), // the last is the manual's
			Logger:      slog.New(slog.DiscardHandler),
		}
		running.Go(func() {
			defer hasWaited()
			d := &inboxtest.Delivery{ID: strconv.Itoa(n)}
			err := receiver.Receive(onAccount(t.Context(), 0), d)
			assert.Equal(t, idem.Ack, d.Settled(), err)
		})
	}
	waiting.Wait()
	err = backfill.Rollback()
	running.Wait()
	require.NoError(t, err)
	var cents int
	require.NoError(t, db.QueryRowContext(t.Context(), "SELECT cents FROM accounts WHERE id = 0").Scan(&cents))
	require.Equal(t, messages, cents)
}

// The README advises this limit, so reaching it must not make dead letters.
func TestMaxUserConnectionsUsesNoAttempt(t *testing.T) {
	t.Parallel()
	var config *mysql.Config
	admin := newAppOn(t, openMySQL(t, func(c *mysql.Config) { config = c.Clone() }), MySQL)
	config.User, config.Passwd = testkit.Name(), ""
	scratch(t, admin.db, "CREATE USER "+config.User+" WITH MAX_USER_CONNECTIONS 1", "DROP USER "+config.User)
	admin.must("GRANT ALL ON " + config.DBName + ".* TO " + config.User)
	hung, db := openDSN(t, config.FormatDSN()), openDSN(t, config.FormatDSN())
	require.NoError(t, hung.PingContext(t.Context()))
	require.ErrorContains(t, db.PingContext(t.Context()), "max_user_connections")

	handle := idemstore.Inbox(New(db, MySQL).InSQLTx(nil), "billing", func(ctx context.Context, _ *inboxtest.Delivery) error {
		return execScript(ctx, DB(ctx, db), "INSERT INTO payments VALUES ('x')")
	})
	last := inboxtest.Receive(handle, "m", func() { _ = hung.Close() })
	require.Equal(t, 1, admin.payments(), last)
}
