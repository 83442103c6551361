// Package pgtest gives a test a PostgreSQL schema of its own.
package pgtest

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net/url"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/servers"
)

// NewSchema creates a schema that is dropped when the test ends. It returns its name, and a DSN
// that has it as the search path.
func NewSchema(t *testing.T) (schema, dsn string) {
	t.Helper()
	dsn = cmp.Or(os.Getenv("IDEM_POSTGRES_DSN"), "postgres://postgres:postgres@127.0.0.1:5432/test?sslmode=disable")
	config, err := pgx.ParseConfig(dsn)
	require.NoError(t, err)
	conn, err := pgx.ConnectConfig(t.Context(), config)
	if err != nil {
		servers.Missing(t, "PostgreSQL", "IDEM_POSTGRES_DSN", fmt.Sprint(config.Host, ":", config.Port), err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })

	schema = "example_" + strings.ToLower(rand.Text())
	_, err = conn.Exec(t.Context(), "CREATE SCHEMA "+schema)
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := conn.Exec(context.Background(), "DROP SCHEMA "+schema+" CASCADE")
		require.NoError(t, err)
	})
	return schema, withSearchPath(dsn, schema)
}

// withSearchPath takes a URL, or a DSN of keywords and values.
func withSearchPath(dsn, schema string) string {
	u, err := url.Parse(dsn)
	if err != nil || u.Scheme == "" {
		return dsn + " search_path=" + schema
	}
	query := u.Query()
	query.Set("search_path", schema)
	u.RawQuery = query.Encode()
	return u.String()
}
