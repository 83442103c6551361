package main

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

func TestAReplayAfterLostCommitsBooksNothingTwice(t *testing.T) {
	const orders = 10
	dir := testkit.SQLiteDir(t)
	deliverOrders(t, dir, orders)

	db, err := openDatabase(t.Context(), dir, "billing")
	require.NoError(t, err)
	_, err = db.ExecContext(t.Context(), "DELETE FROM entries; DELETE FROM idem_claims") // as a restore does
	require.NoError(t, errors.Join(err, db.Close()))

	deliverOrders(t, dir, orders+1)
}

// deliverOrders gives billing the first n orders, and requires one entry for each in billing and in
// the ledger. It uses a new broker, whose duplicate window can't hide a repeated event.
func deliverOrders(t *testing.T, dir string, n int) {
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	broker, err := startBroker(t.TempDir())
	require.NoError(t, err)
	defer broker.Shutdown()
	js, err := openBroker(ctx, broker.ClientURL())
	require.NoError(t, err)
	defer js.Conn().Close()
	for i := range n {
		body := fmt.Appendf(nil, `{"number": %d, "cents": 500}`, i%3) // an order's number can recur
		_, err := js.Publish(ctx, "shop.ordered", body, jetstream.WithMsgID(fmt.Sprint("ordered-", i)))
		require.NoError(t, err)
	}

	*dataDir, *natsURL = dir, broker.ClientURL()
	system := &trial{dir: dir, natsURL: broker.ClientURL()}
	for _, name := range []string{"billing", "ledger"} {
		stop := testkit.Start(t, func(ctx context.Context) error { return run(ctx, name) })
		_, entries, err := system.countWhenIdle(ctx, name)
		require.NoError(t, errors.Join(err, stop()))
		require.Equal(t, n, entries, "entries of %s", name)
	}
	dead, err := js.Stream(ctx, stream+"_dead")
	require.NoError(t, err)
	require.Zero(t, dead.CachedInfo().State.Msgs, "dead letters")
}
