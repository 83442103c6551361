package compat

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

// keep is so long that fixtures can be loaded with the expiry times they were written with.
const keep = 50 * 365 * 24 * time.Hour

var (
	handledMessage = idem.IDAt("order-1 ż\x00", "orders")
	newMessage     = idem.IDAt("order-2", "orders")
)

// records has a claim of each shape: with and without a fingerprint; running, and done
// with no result, an empty one and a binary one.
func records() []idemstore.Record {
	var all []idemstore.Record
	for _, fingerprint := range []idemstore.Fingerprint{{}, idemstore.NewFingerprint(1, []byte("body"))} {
		for _, record := range []idemstore.Record{
			{}, {Done: true}, {Done: true, Result: []byte{}}, {Done: true, Result: []byte("\x00\xff'\\\r\n")},
		} {
			n := byte(len(all) + 1)
			record.Claim = idemstore.Claim{ID: idemstore.ID{n}, Token: idemstore.Token{0xff, 15: n}, Fingerprint: fingerprint}
			all = append(all, record)
		}
	}
	return all
}

// writeStore uses a store in each way that needs no transaction.
func writeStore(t *testing.T, store idemstore.Store) {
	for _, record := range records() {
		won, err := store.Claim(t.Context(), record.Claim, keep)
		require.NoError(t, err)
		require.True(t, won)
		if record.Done {
			require.NoError(t, store.Complete(t.Context(), record.Claim, record.Result, keep))
		}
	}
	require.True(t, guardRuns(t, store, handledMessage))
	runner := &idemstore.ClaimFirst{Store: store}
	writeResponses(t, runner, "claim-first")
	require.NoError(t, runner.Close(t.Context()))
}

// checkStore reads what writeStore wrote.
func checkStore(t *testing.T, store idemstore.Store, writtenAt time.Time) {
	ctx := t.Context()
	for _, want := range records() {
		won, err := store.Claim(ctx, idemstore.Claim{ID: want.ID, Token: idemstore.NewToken()}, time.Minute)
		require.NoError(t, err)
		require.False(t, won, "a stored claim was taken over")

		got, found, err := store.Lookup(ctx, want.ID)
		require.NoError(t, err)
		require.True(t, found)
		require.WithinDuration(t, writtenAt.Add(keep), time.Now().Add(got.Left), 10*time.Minute)
		require.Equal(t, want.Claim, got.Claim)
		require.Equal(t, want.Done, got.Done)
		require.Equal(t, want.Result, got.Result)
		if !want.Done {
			require.NoError(t, store.Complete(ctx, want.Claim, nil, time.Minute), "its token still holds it")
		}
	}
	require.False(t, guardRuns(t, store, handledMessage))
	require.True(t, guardRuns(t, store, newMessage))
	runner := &idemstore.ClaimFirst{Store: store}
	checkResponses(t, runner, "claim-first")
	require.NoError(t, runner.Close(ctx))
}

// guardRuns reports whether a new shared guard lets the message's handler run.
func guardRuns(t *testing.T, store idemstore.Store, id idem.Identity) bool {
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	guard, err := idemstore.NewGuard(store, "billing", idemstore.WithWindow(keep), idemstore.FailClosed())
	require.NoError(t, err)
	ran, err := idem.Do(ctx, guard, id, func(context.Context) error { return nil })
	require.NoError(t, err)
	require.NoError(t, guard.Close(ctx))
	return ran
}
