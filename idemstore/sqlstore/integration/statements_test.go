package sqlstore_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"flag"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

var updateStatements = flag.Bool("update", false, "rewrite the files of testdata/statements")

const statementsHeader = `-- What sqlstore's inbox sends for a message, without the purge and the probes of a store's first use.
-- To rewrite this file: go test -run TestStatements -update
`

// TestStatements makes each change to what a message sends show in a diff.
func TestStatements(t *testing.T) {
	t.Parallel()
	t.Run("PostgreSQL", func(t *testing.T) {
		_, dsn := testkit.PostgresSchema(t)
		checkStatements(t, "postgres.sql", PostgreSQL, recordingConnector{stdlib.GetDefaultDriver(), dsn})
	})
	t.Run("MySQL", func(t *testing.T) {
		_, dsn := testkit.MySQLDatabase(t)
		config, err := mysql.ParseDSN(dsn)
		require.NoError(t, err)
		config.InterpolateParams = false // the driver's default
		checkStatements(t, "mysql.sql", MySQL, recordingConnector{mysql.MySQLDriver{}, config.FormatDSN()})
	})
	t.Run("SQLite", func(t *testing.T) {
		checkStatements(t, "sqlite.sql", SQLite, recordingConnector{&sqlite.Driver{}, filepath.Join(testkit.SQLiteDir(t), "test.db")})
	})
}

func checkStatements(t *testing.T, file string, dialect Dialect, connector driver.Connector) {
	db := sql.OpenDB(connector)
	defer db.Close()
	store := New(db, dialect, WithLogger(slog.New(slog.DiscardHandler))) // it would warn of the refused purge
	var sent strings.Builder
	ctx := context.WithValue(t.Context(), transcriptKey{}, &sent)
	require.NoError(t, store.Migrate(ctx))

	deliver := func(runner idemstore.Runner, id string, want error) {
		handle := idemstore.Inbox(runner, "billing", func(ctx context.Context, _ *inboxtest.Delivery) error {
			_, err := DB(ctx, db).ExecContext(ctx, "SELECT 'the work of the handler'")
			if err == nil && errors.Is(want, errWork) {
				return errWork
			}
			return err
		})
		require.ErrorIs(t, handle(ctx, &inboxtest.Delivery{ID: id}), want)
	}
	deliver(store.InSQLTx(nil), "first use", nil)
	sent.Reset()

	sent.WriteString(statementsHeader)
	record := func(name string, runner idemstore.Runner) {
		sent.WriteString("\n-- " + name + ": a new message\n")
		deliver(runner, name, nil)
		sent.WriteString("\n-- " + name + ": a duplicate\n")
		deliver(runner, name, idem.ErrDuplicate)
		sent.WriteString("\n-- " + name + ": a handler that fails\n")
		deliver(runner, name+" fails", errWork)
	}
	record("InSQLTx", store.InSQLTx(nil))
	record("InTx", store.InTx(plain(db)))

	path := filepath.Join("testdata", "statements", file)
	if *updateStatements {
		require.NoError(t, os.WriteFile(path, []byte(sent.String()), 0o600))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), sent.String(), "if the change is meant, rewrite %s with -update", path)
}

// transcriptKey is the key of the *strings.Builder to which a context's statements are written.
type transcriptKey struct{}

// errNoTranscript stops the purge, which begins by chance and would add a probe to a later message.
var errNoTranscript = errors.New("the context is not that of the test")

func transcribe(ctx context.Context, text, remark string) {
	sent, ok := ctx.Value(transcriptKey{}).(*strings.Builder)
	if !ok {
		return
	}
	lines := strings.Split(strings.TrimSpace(text), "\n")
	for i, line := range lines {
		lines[i] = strings.TrimSpace(line)
	}
	sent.WriteString(strings.Join(lines, "\n    ") + ";" + remark + "\n")
}

type recordingConnector struct {
	driver driver.Driver
	dsn    string
}

func (c recordingConnector) Driver() driver.Driver { return c.driver }

func (c recordingConnector) Connect(ctx context.Context) (driver.Conn, error) {
	if ctx.Value(transcriptKey{}) == nil {
		return nil, errNoTranscript
	}
	conn, err := c.driver.Open(c.dsn)
	return recordingConn{conn}, err
}

type recordingConn struct{ driver.Conn }

func (c recordingConn) ExecContext(ctx context.Context, text string, args []driver.NamedValue) (driver.Result, error) {
	result, err := c.Conn.(driver.ExecerContext).ExecContext(ctx, text, args)
	if !errors.Is(err, driver.ErrSkip) { // database/sql then prepares it
		transcribe(ctx, text, "")
	}
	return result, err
}

func (c recordingConn) QueryContext(ctx context.Context, text string, args []driver.NamedValue) (driver.Rows, error) {
	rows, err := c.Conn.(driver.QueryerContext).QueryContext(ctx, text, args)
	if !errors.Is(err, driver.ErrSkip) {
		transcribe(ctx, text, "")
	}
	return rows, err
}

func (c recordingConn) PrepareContext(ctx context.Context, text string) (driver.Stmt, error) {
	transcribe(ctx, text, " -- prepared")
	return c.Conn.(driver.ConnPrepareContext).PrepareContext(ctx, text)
}

func (c recordingConn) BeginTx(ctx context.Context, opts driver.TxOptions) (driver.Tx, error) {
	if ctx.Value(transcriptKey{}) == nil {
		return nil, errNoTranscript
	}
	var remark string
	if level := sql.IsolationLevel(opts.Isolation); level != sql.LevelDefault {
		remark = " -- " + level.String()
	}
	transcribe(ctx, "BEGIN", remark)
	tx, err := c.Conn.(driver.ConnBeginTx).BeginTx(ctx, opts)
	return recordingTx{tx, ctx}, err
}

type recordingTx struct {
	tx  driver.Tx
	ctx context.Context
}

func (r recordingTx) Commit() error {
	transcribe(r.ctx, "COMMIT", "")
	return r.tx.Commit()
}

func (r recordingTx) Rollback() error {
	transcribe(r.ctx, "ROLLBACK", "")
	return r.tx.Rollback()
}
