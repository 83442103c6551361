package pgstore

import (
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
)

func TestOutboxShowsItsLease(t *testing.T) {
	t.Parallel()
	store, outbox := newOutboxStore(t)
	leaseOf := func(o *Outbox) idemoutbox.Lease {
		lease, err := o.Lease(t.Context())
		require.NoError(t, err)
		return lease
	}
	_, err := outbox.Acquire(t.Context(), "relay", time.Hour)
	require.NoError(t, err)
	require.True(t, leaseOf(outbox).Held())
	require.InDelta(t, 1, leaseOf(outbox).Left.Hours(), 0.5)
	require.Zero(t, leaseOf(store.Outbox("other")))

	require.NoError(t, outbox.Release(t.Context(), "relay"))
	require.True(t, leaseOf(outbox).Taken)
	require.False(t, leaseOf(outbox).Held())
}

func TestOutboxListsAllParked(t *testing.T) {
	t.Parallel()
	store, outbox := newOutboxStore(t)
	var msgs []idemoutbox.Message
	var want []string
	for i := range 300 {
		msgs = append(msgs, idemoutbox.Message{ID: strconv.Itoa(i), Topic: "orders"})
		if i%2 == 0 {
			want = append(want, strconv.Itoa(i))
		}
	}
	require.NoError(t, pgx.BeginFunc(t.Context(), store.pool, func(tx pgx.Tx) error { return outbox.Enqueue(t.Context(), tx, msgs...) }))
	_, err := store.pool.Exec(t.Context(), "UPDATE "+pgx.Identifier{store.schema, "idem_outbox"}.Sanitize()+" SET state = 'parked' WHERE id::int % 2 = 0")
	require.NoError(t, err)

	var got []string
	for rec, err := range outbox.AllParked(t.Context()) {
		require.NoError(t, err)
		got = append(got, rec.ID)
	}
	require.Equal(t, want, got)
	for rec, err := range outbox.AllParked(t.Context()) {
		require.NoError(t, err)
		require.Equal(t, "0", rec.ID)
		break
	}
}
