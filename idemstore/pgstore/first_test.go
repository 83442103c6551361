package pgstore

import (
	"context"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
)

// handle does what a consumer does, and reports whether the message was new.
func (a *app) handle(consumer string, id idem.Identity, end error) (first bool, err error) {
	ctx := a.t.Context()
	err = pgx.BeginFunc(ctx, a.pool, func(tx pgx.Tx) error {
		if first, err = a.First(ctx, tx, consumer, id); err != nil || !first {
			return err
		}
		if _, err := tx.Exec(ctx, a.sql("INSERT INTO %s.payments (note) VALUES ('x')")); err != nil {
			return err
		}
		return end
	})
	return first, err
}

func TestFirstForgetsWhatWasRolledBack(t *testing.T) {
	a := newApp(t)
	_, err := a.handle("billing", idem.ID("m"), errWork)
	require.ErrorIs(t, err, errWork)
	first, err := a.handle("billing", idem.ID("m"), nil)
	require.NoError(t, err)
	assert.True(t, first)
	assert.Equal(t, 1, a.payments())
}

// TestFirstWaits has two copies of a message handled at the same time. The second one waits
// for what becomes of the first.
func TestFirstWaits(t *testing.T) {
	for name, end := range map[string]func(pgx.Tx, context.Context) error{"commit": pgx.Tx.Commit, "rollback": pgx.Tx.Rollback} {
		t.Run(name, func(t *testing.T) {
			a := newApp(t)
			ctx := t.Context()
			tx, err := a.pool.Begin(ctx)
			require.NoError(t, err)
			first, err := a.First(ctx, tx, "billing", idem.ID("m"))
			require.NoError(t, err)
			require.True(t, first)
			var wg sync.WaitGroup
			wg.Go(func() {
				second, err := a.handle("billing", idem.ID("m"), nil)
				assert.NoError(t, err)
				assert.Equal(t, name == "rollback", second)
			})
			a.await(1, "pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '%' || $1 || '%'", a.schema)
			require.NoError(t, end(tx, ctx))
			wg.Wait()
		})
	}
}
