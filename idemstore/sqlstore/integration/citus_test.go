package sqlstore_test

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

// citusMark imitates the trigger that Citus gives each table that it manages.
const citusMark = "CREATE TRIGGER mark AFTER TRUNCATE ON %s EXECUTE FUNCTION public.citus_truncate_trigger();"

// citusCure is the manual's, with the mark in place of citus_add_local_table_to_metadata.
func citusCure(t *testing.T) string {
	cure := manualBlocks(t, "clusters.md", "sql")[0]
	return strings.Replace(cure, "SELECT citus_add_local_table_to_metadata('idem_two_phase');", fmt.Sprintf(citusMark, "idem_two_phase"), 1)
}

// citusApp has a database of its own, since all schemas see a mark. Its search path is the schema shop.
type citusApp struct {
	*testing.T
	db   *sql.DB
	pool *pgxpool.Pool
}

func newCitusApp(t *testing.T) citusApp {
	config, err := pgxpool.ParseConfig(testkit.PostgresDatabase(t))
	require.NoError(t, err)
	config.ConnConfig.RuntimeParams["search_path"] = "shop, pg_catalog" // a test may hide a catalog
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	a := citusApp{t, closed(t, stdlib.OpenDB(*config.ConnConfig)), pool}
	a.exec(`CREATE SCHEMA shop; CREATE TABLE public.accounts ();
		CREATE FUNCTION public.citus_truncate_trigger() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'`)
	return a
}

func (a citusApp) exec(script string) {
	_, err := a.db.ExecContext(a.Context(), script)
	require.NoError(a, err)
}

// requireWarnings runs each Migrate, and wants one warning with that text for each of tables, and no other
// about Citus. Without a schema, sqlstore follows the search path.
func (a citusApp) requireWarnings(schema, text string, tables ...string) {
	a.Helper()
	var log testkit.Log
	pg := pgstore.New(a.pool, pgstore.WithSchema(cmp.Or(schema, "shop")), pgstore.WithLogger(log.Logger()))
	store := New(a.db, PostgreSQL, WithSchema(schema), WithLogger(log.Logger()))
	for _, migrate := range []func(context.Context) error{pg.Migrate, store.Outbox("o").Migrate, store.Migrate, pg.Outbox("o").Migrate} {
		require.NoError(a, migrate(a.Context()))
	}
	require.Len(a, log.Lines("Citus"), 2*len(tables), log.String())
	for _, table := range tables {
		require.Len(a, log.Lines("WARN", "pgstore: ", text, table), 1, log.String())
		require.Len(a, log.Lines("WARN", "sqlstore: ", text, table), 1, log.String())
	}
}

// requireFindings compares the findings of the tables in the search path, as "table kind warning".
func (a citusApp) requireFindings(want ...string) {
	a.Helper()
	store := New(a.db, PostgreSQL)
	claims, err := store.Diagnose(a.Context())
	require.NoError(a, err)
	outboxes, err := store.DiagnoseOutboxes(a.Context())
	require.NoError(a, err)
	var got []string
	for _, f := range slices.Concat(claims, outboxes) {
		table, _, _ := strings.Cut(f.Problem, ":")
		got = append(got, fmt.Sprint(table, " ", f.Kind, " ", f.Warning))
	}
	require.Equal(a, want, got, "%v %v", claims, outboxes)
}

func TestCitusWarningLastsUntilTheTriggersFire(t *testing.T) {
	t.Parallel()
	a, manual := newCitusApp(t), "docs/clusters.md#citus"
	a.requireWarnings("", "") // Citus manages no table yet
	a.requireFindings()

	a.exec(fmt.Sprintf(citusMark, "public.accounts") + "DROP TABLE idem_claims, idem_outbox")
	a.requireWarnings("", manual, "idem_claims", "idem_outbox") // which they have just created
	a.requireFindings("idem_claims setting true", "idem_outbox setting true")

	a.exec(citusCure(t))
	a.requireWarnings("", "")
	a.requireWarnings("shop", "")
	a.requireFindings()

	for _, change := range []string{
		"ALTER TABLE idem_claims DISABLE TRIGGER two_phase",
		"ALTER TABLE idem_claims ENABLE REPLICA TRIGGER two_phase",
		"CREATE TRIGGER late BEFORE DELETE ON idem_claims EXECUTE FUNCTION idem_two_phase()",
	} {
		a.exec(change)
		a.requireWarnings("", manual, "idem_claims")
		a.requireFindings("idem_claims setting true")
	}
	a.exec("ALTER TABLE idem_claims ENABLE ALWAYS TRIGGER two_phase")
	a.requireWarnings(`an "other"`, manual, "idem_claims", "idem_outbox")
	a.requireWarnings("", "")

	a.exec("DROP TRIGGER mark ON idem_two_phase")
	a.requireWarnings("", manual, "idem_claims", "idem_outbox")
	a.exec(fmt.Sprintf(citusMark, "idem_two_phase") + "ALTER TABLE idem_two_phase SET SCHEMA public")
	a.requireFindings("idem_claims schema false", "idem_outbox schema false")
}

func TestCitusNeedsItsTriggerAgainAfterTheManualsPartitioning(t *testing.T) {
	t.Parallel()
	a, blocks := newCitusApp(t), manualBlocks(t, "operations.md", "sql")
	partition := slices.IndexFunc(blocks, func(block string) bool { return strings.Contains(block, "PARTITION BY") })
	a.requireWarnings("", "")
	a.exec(citusCure(t))
	a.exec(blocks[partition])
	a.requireWarnings("", "docs/clusters.md#citus", "idem_claims")
	a.exec(blocks[partition+1])
	a.requireWarnings("", "")
}

func TestCitusTriggersKeepClaimsAndEnqueueWorking(t *testing.T) {
	t.Parallel()
	a, ctx := newCitusApp(t), t.Context()
	a.requireWarnings("", "")
	a.exec(citusCure(t))
	a.exec("CREATE PUBLICATION changes FOR ALL TABLES") // as Debezium does; then a DELETE needs a primary key
	pg, store := pgstore.New(a.pool, pgstore.WithSchema("shop")), New(a.db, PostgreSQL)
	for runner, outbox := range map[idemstore.Runner]idemoutbox.Enqueuer{
		pg.InTx(pgx.TxOptions{}): pg.Outbox("o").Enqueuer(a.pool), store.InSQLTx(nil): store.Outbox("o").Enqueuer(a.db),
	} {
		a.exec("INSERT INTO idem_two_phase VALUES (1)")
		claim := idemstore.Claim{ID: idemstore.NewID(testkit.Name())}
		for range 2 {
			_, err := idemstore.Once(ctx, runner, claim, time.Hour, func(ctx context.Context) (bool, error) {
				return true, outbox.Enqueue(ctx, idemoutbox.Message{Topic: "paid"})
			})
			require.NoError(t, err)
		}
		var messages, untouched int
		require.NoError(t, a.db.QueryRowContext(ctx, `WITH sent AS (DELETE FROM idem_outbox RETURNING 1)
			SELECT count(*), (SELECT count(*) FROM idem_two_phase) FROM sent`).Scan(&messages, &untouched))
		require.Equal(t, 1, messages)
		require.Zero(t, untouched, "the trigger has not fired")
	}
}

func TestCitusMustNotManageTheClaims(t *testing.T) {
	t.Parallel()
	a := newCitusApp(t)
	a.requireWarnings("", "")
	a.exec(citusCure(t))
	a.exec(fmt.Sprintf(citusMark, "idem_outbox") + fmt.Sprintf(citusMark, "idem_outbox_leases"))
	a.requireWarnings("", "")
	a.requireFindings()

	a.exec(fmt.Sprintf(citusMark, "idem_claims"))
	a.requireWarnings("", "SET SCHEMA", "idem_claims")
	a.requireFindings("idem_claims schema false")
}

func TestCitusCheckThatFailsOnlyWarns(t *testing.T) {
	t.Parallel()
	a := newCitusApp(t)
	a.exec("CREATE TABLE shop.pg_proc ()") // as on a server with other catalogs
	a.requireWarnings("", "the check for Citus has failed", "idem_claims", "idem_outbox")
	a.requireFindings("idem_claims unchecked true", "idem_outbox unchecked true", "idem_outbox_leases unchecked true")
}
