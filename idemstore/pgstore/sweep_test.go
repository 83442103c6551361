package pgstore

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestExpiredClaimsAreDeleted: nobody has to call anything for that.
func TestExpiredClaimsAreDeleted(t *testing.T) {
	a := newApp(t)
	a.exec(`INSERT INTO idem_claims SELECT sha256(n::text::bytea), '', '', true, NULL, now() - n * interval '1 s' FROM generate_series(1, 1500) n`)
	first := claimOf("first")
	n := 0
	require.Eventually(t, func() bool {
		n++
		won, err := a.Claim(context.Background(), claimOf(fmt.Sprint(n)), long)
		assert.True(t, won)
		assert.NoError(t, err)
		return a.claims() <= n
	}, 2*time.Minute, time.Microsecond)
	_, found, err := a.Lookup(t.Context(), first.ID)
	require.NoError(t, err)
	assert.False(t, found)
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
