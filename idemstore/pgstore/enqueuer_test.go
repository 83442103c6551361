package pgstore

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
	"github.com/idem-go/idem/internal/testkit"
)

func TestEnqueuer(t *testing.T) {
	t.Parallel()
	relayStore, outbox := newOutboxStore(t)
	store := New(pgtest.Pool(t, testkit.Postgres.URL()), WithSchema(relayStore.schema))
	require.NoError(t, store.Migrate(t.Context()))
	events, event := outbox.Enqueuer(store.pool), idemoutbox.Message{Topic: "billed"}

	var workCtx context.Context
	run := func(events idemoutbox.Enqueuer, failure error) error {
		_, err := store.InTx(pgx.TxOptions{}).Run(t.Context(), idemstore.Claim{}, time.Hour, func(ctx context.Context) ([]byte, error) {
			workCtx = context.WithoutCancel(ctx)
			return nil, errors.Join(events.Enqueue(ctx, event), failure)
		})
		return err
	}

	require.NoError(t, run(events, nil))
	assert.ErrorIs(t, events.Enqueue(workCtx, event), idemoutbox.ErrNoTransaction, "after the commit")
	assert.Equal(t, 1, drainOutbox(t, outbox))

	errFull := errors.New("the disk is full")
	assert.ErrorIs(t, run(events, errFull), errFull)
	assert.Error(t, events.Enqueue(workCtx, event), "after the rollback")
	assert.ErrorIs(t, events.Enqueue(t.Context(), event), idemoutbox.ErrNoTransaction)
	assert.ErrorIs(t, run(outbox.Enqueuer(relayStore.pool), nil), idemoutbox.ErrNoTransaction, "another pool may be another database")
	assert.ErrorIs(t, run(outbox.Enqueuer(nil), nil), idemoutbox.ErrNoTransaction)
	assert.Zero(t, drainOutbox(t, outbox))
}
