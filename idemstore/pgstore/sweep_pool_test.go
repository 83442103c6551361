package pgstore

import (
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
)

// Without the pool's size only one deletion runs, and falls behind many batches.
func TestThePurgeKnowsThePoolSize(t *testing.T) {
	pool, err := pgxpool.New(t.Context(), "host=127.0.0.1 pool_max_conns=20") // it never connects
	require.NoError(t, err)
	defer pool.Close()
	size := New(pool).sweeper.PoolSize
	require.NotNil(t, size)
	require.Equal(t, 20, size())
}
