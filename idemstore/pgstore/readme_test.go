package pgstore_test

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
	"github.com/idem-go/idem/internal/testkit"
)

// printed returns the first text of the README that matches pattern.
func printed(t *testing.T, pattern string) string {
	page, err := os.ReadFile("README.md")
	require.NoError(t, err)
	text := regexp.MustCompile(pattern).Find(page)
	require.NotEmpty(t, text, pattern)
	return string(text)
}

// handleOn handles a new message with one statement.
func (s *shop) handleOn(pool *pgxpool.Pool, statement string, args ...any) error {
	runner := pgstore.New(pool, pgstore.WithSchema(s.schema)).InTx(pgx.TxOptions{})
	_, err := idemstore.Do(s.t.Context(), runner, "billing", idem.ID(testkit.Name()), func(ctx context.Context) error {
		_, err := pgstore.DB(ctx, pool).Exec(ctx, statement, args...)
		return err
	})
	return err
}

func TestREADMEsURLsServeAnInbox(t *testing.T) {
	for host, lockTimeout := range map[string]string{"db": "4s", "pgbouncer": "0"} {
		t.Run(host, func(t *testing.T) {
			s := newShop(t)
			address, err := url.Parse(testkit.Postgres.URL())
			require.NoError(t, err)
			_, address.RawQuery, _ = strings.Cut(printed(t, `postgres://app@`+host+`:\S+`), "?")
			if host == "pgbouncer" { // only its address, since the settings must be the URL's
				bounced := s.pool.Config()
				pgtest.Bouncer(t)(bounced)
				address.Host = fmt.Sprint("127.0.0.1:", bounced.ConnConfig.Port)
			}
			pool, err := pgxpool.New(t.Context(), address.String())
			require.NoError(t, err)
			defer pool.Close()
			// On a busy machine, a connection can miss the URL's timeouts.
			require.EventuallyWithT(t, func(c *assert.CollectT) {
				require.NoError(c, pgstore.New(pool, pgstore.WithSchema(s.schema)).Migrate(t.Context()))
				require.NoError(c, s.handleOn(pool, "INSERT INTO "+s.schema+".bills VALUES (current_setting($1))", "lock_timeout"))
			}, testkit.Patience, 10*time.Millisecond)
			require.Equal(t, 1, s.number("SELECT count(*) FROM bills WHERE tenant = $1", lockTimeout))
			require.EqualValues(t, 20, pool.Config().MaxConns)
		})
	}
}

func TestREADMEsModeForPgBouncerTakesJSONAndOutlastsAMigration(t *testing.T) {
	config, err := pgx.ParseConfig(printed(t, `default_query_exec_mode=\w+`))
	require.NoError(t, err)
	s := newShop(t)
	pool := pgtest.Pool(t, testkit.Postgres.URL(), pgtest.Bouncer(t), pgtest.Mode(config.DefaultQueryExecMode), pgtest.MaxConns(1))
	require.NoError(t, s.handleOn(s.pool, "CREATE TABLE notes (body jsonb, tags text)"))
	insert := "INSERT INTO " + s.schema + ".notes (body, tags) VALUES ($1, $2) RETURNING *"
	for _, body := range []any{[]byte(`{}`), map[string]int{"cents": 5}, Charge{}} {
		require.NoError(t, s.handleOn(pool, insert, body, "[]"))
	}
	for _, change := range []string{"ADD author text", "ALTER tags TYPE jsonb USING tags::jsonb"} {
		require.NoError(t, s.handleOn(s.pool, "ALTER TABLE notes "+change))
		t.Log("the first attempt, which may fail:", s.handleOn(pool, insert, Charge{}, "[]"))
		require.NoError(t, s.handleOn(pool, insert, Charge{}, "[]"), change)
	}
}

func TestREADMEsSwitchOfRolesEndsWithTheHandler(t *testing.T) {
	s := newShop(t, pgtest.MaxConns(1))
	_, err := s.pool.Exec(t.Context(), "GRANT USAGE ON SCHEMA "+s.schema+" TO pg_monitor; GRANT SELECT, UPDATE ON idem_claims TO pg_monitor")
	require.NoError(t, err)
	for range 2 {
		require.NoError(t, s.handleOn(s.pool, printed(t, `SET (LOCAL )?ROLE`)+" pg_monitor"))
	}
}

func TestSchemaNeedsTheStoresSchemaFirstInTheSearchPath(t *testing.T) {
	own, dsn := testkit.PostgresSchema(t)
	other, _ := testkit.PostgresSchema(t)
	s := &shop{t: t, schema: own}
	migrateAndHandle := func(searchPath string) error {
		pool := pgtest.Pool(t, dsn, pgtest.Param("search_path", searchPath))
		_, err := pool.Exec(t.Context(), pgstore.Schema)
		require.NoError(t, err)
		return s.handleOn(pool, "SELECT 1")
	}
	require.ErrorContains(t, migrateAndHandle(other+","+own), "idem_claims")
	require.NoError(t, migrateAndHandle(own+","+other))
}
