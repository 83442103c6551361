package pgstore

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
	"github.com/idem-go/idem/internal/testkit"
)

// TestExpiredClaimsAreDeleted: nobody has to call anything for that. One claim in a hundred starts a deletion.
func TestExpiredClaimsAreDeleted(t *testing.T) {
	a := newApp(t, pgtest.Param("synchronous_commit", "off"))
	a.exec(`INSERT INTO idem_claims SELECT sha256(n::text::bytea), '', '', true, NULL, now() - n * interval '1 s' FROM generate_series(1, 1500) n`)
	n := 0
	testkit.Eventually(t, "the expired claims are gone", func() bool {
		for range 20 {
			n++
			won, err := a.Claim(t.Context(), claimOf(fmt.Sprint(n)), long)
			require.NoError(t, err)
			require.True(t, won)
		}
		return a.claims() <= n
	})
	assert.Equal(t, n, a.claims(), "those that have not expired stay")
}

// TestSweepSkipsLockedRows: it never waits for a transaction.
func TestSweepSkipsLockedRows(t *testing.T) {
	a := newApp(t)
	a.exec(`INSERT INTO idem_claims SELECT sha256(n::text::bytea), '', '', true, NULL, now() FROM generate_series(1, 3) n`)
	tx, err := a.admin.Begin(t.Context())
	require.NoError(t, err)
	defer tx.Rollback(context.Background())
	_, err = tx.Exec(t.Context(), "SELECT FROM idem_claims LIMIT 1 FOR UPDATE")
	require.NoError(t, err)
	deleted, err := a.sweep(t.Context())
	require.NoError(t, err)
	assert.EqualValues(t, 2, deleted)
	assert.Equal(t, 1, a.claims())
}
