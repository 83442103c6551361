package pgstore

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
	"github.com/idem-go/idem/internal/testkit"
)

func TestMigrateFromManyNodes(t *testing.T) {
	admin := pgtest.Pool(t, testkit.Postgres.URL())
	schema := pgtest.Schema(t) + `_"new"` // which isn't there, and needs quotes
	t.Cleanup(func() {
		_, _ = admin.Exec(context.Background(), "DROP SCHEMA IF EXISTS "+pgx.Identifier{schema}.Sanitize()+" CASCADE")
	})
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			s := New(pgtest.Pool(t, testkit.Postgres.URL(), pgtest.MaxConns(1),
				pgtest.Param("default_transaction_isolation", "serializable")), WithSchema(schema))
			for range 2 {
				assert.NoError(t, s.Migrate(t.Context()))
			}
			won, err := s.Claim(t.Context(), claimOf(fmt.Sprintf("%p", s)), long)
			assert.NoError(t, err)
			assert.True(t, won)
		})
	}
	wg.Wait()
}

// TestMigrateNeedsNoRightsOnceTheTableIsThere: the service may have a role that creates
// nothing.
func TestMigrateNeedsNoRightsOnceTheTableIsThere(t *testing.T) {
	a := newApp(t, pgtest.Param("role", "pg_monitor"))
	a.exec("GRANT USAGE ON SCHEMA " + a.schema + " TO pg_monitor")
	require.NoError(t, a.Migrate(t.Context()))
	a.exec("DROP TABLE idem_claims")
	assert.Equal(t, "42501", sqlState(a.Migrate(t.Context())), "without the right, and without the table")
}

// TestSchemaForAToolOfYourOwn runs the text as such a tool does.
func TestSchemaForAToolOfYourOwn(t *testing.T) {
	a := newApp(t)
	a.exec("DROP TABLE idem_claims")
	for range 2 {
		a.exec(Schema, pgx.QueryExecModeSimpleProtocol)
	}
	a.first("k", a.pay)
	assert.Equal(t, 1, a.claims())
}
