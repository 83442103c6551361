package compat

import (
	"context"
	"math"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/redisstore"
)

func TestOnceAndInboxInSQL(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, name string, open func(*testing.T) database) {
		withFixture(t, "once-"+name, func(t *testing.T) tableDump {
			d := open(t)
			require.NoError(t, d.migrate(t.Context()))
			callOnce(t, d.inTx, true)
			require.True(t, inboxRuns(t, d.inTx, "m1"))
			return d.dump(t)
		}, func(t *testing.T, dump tableDump) {
			d := open(t).load(t, dump)
			callOnce(t, d.inTx, false)
			require.False(t, inboxRuns(t, d.inTx, "m1"))
			require.False(t, batchInboxRuns(t, d.inTx, "m1"))
		})
	})
}

// A batch leaves the claims of its messages, and one of its own.
func TestBatchInSQL(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, name string, open func(*testing.T) database) {
		withFixture(t, "batch-"+name, func(t *testing.T) tableDump {
			d := open(t)
			require.NoError(t, d.migrate(t.Context()))
			require.True(t, batchInboxRuns(t, d.inTx, "m1"))
			return d.dump(t)
		}, func(t *testing.T, dump tableDump) {
			d := open(t).load(t, dump)
			// The batch's claim has expired since, so it gets the message's expiry.
			_, err := d.db.Exec("UPDATE idem_claims SET expires_at = (SELECT latest FROM (SELECT max(expires_at) AS latest FROM idem_claims) c)")
			require.NoError(t, err)
			ids := d.texts(t, "SELECT id FROM idem_claims")
			require.Len(t, ids, 2)
			for _, id := range ids {
				rec, found, err := d.store.Lookup(t.Context(), idemstore.ID([]byte(id)))
				require.NoError(t, err)
				require.True(t, found && rec.Done, "%x would be listed as unfinished", id)
			}
			require.False(t, batchInboxRuns(t, d.inTx, "m1"))
			require.False(t, inboxRuns(t, d.inTx, "m1"))
			require.True(t, batchInboxRuns(t, d.inTx, "m2"))
		})
	})
}

func TestOnceInRedis(t *testing.T) {
	t.Parallel()
	withFixture(t, "once-redisstore", func(t *testing.T) map[string]string {
		client := startRedis(t)
		runner := &idemstore.ClaimFirst{Store: redisstore.New(client)}
		callOnce(t, runner, true)
		require.NoError(t, runner.Close(t.Context()))
		return dumpRedis(t, client)
	}, func(t *testing.T, dump map[string]string) {
		callOnce(t, &idemstore.ClaimFirst{Store: redisstore.New(loadRedis(t, dump))}, false)
	})
}

type receipt struct {
	Number int64 `json:"number"`
	Paid   time.Time
	Items  map[string][]string
}

// callOnce calls Once with a result of each shape.
func callOnce(t *testing.T, runner idemstore.Runner, first bool) {
	paid := receipt{math.MaxInt64, time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC), map[string][]string{"<ż>": {"\x00"}}}
	require.NoError(t, once(t, runner, first, "struct", paid))
	require.NoError(t, once(t, runner, first, "bytes", []byte("\x00\xff")))
	require.NoError(t, once(t, runner, first, "empty", ""))
	require.NoError(t, once(t, runner, first, "nil", (*receipt)(nil)))
	require.ErrorIs(t, once(t, runner, first, "not JSON", math.Inf(1)), idemstore.ErrNoResult)
}

func once[T any](t *testing.T, runner idemstore.Runner, first bool, name string, result T) error {
	claim := idemstore.Claim{ID: idemstore.NewID("once", name), Fingerprint: idemstore.NewFingerprint(1, []byte(name))}
	ran := false
	got, err := idemstore.Once(t.Context(), runner, claim, keep, func(context.Context) (T, error) {
		ran = true
		return result, nil
	})
	require.Equal(t, first, ran, name)
	if err == nil {
		require.Equal(t, result, got, name)
	}
	return err
}

func inboxRuns(t *testing.T, runner idemstore.Runner, id string) (ran bool) {
	handle := idemstore.Inbox(runner, "billing", func(context.Context, *idemamqp.Delivery) error {
		ran = true
		return nil
	})
	deliver(t, handle, id)
	return ran
}

func batchInboxRuns(t *testing.T, runner idemstore.Runner, id string) (ran bool) {
	handle := idemstore.BatchInbox(runner, "billing", func(context.Context, []*idemamqp.Delivery) error {
		ran = true
		return nil
	}, idem.BatchOptions{})
	deliver(t, handle, id)
	return ran
}

func deliver(t *testing.T, handle func(context.Context, *idemamqp.Delivery) error, id string) {
	if err := handle(t.Context(), idemamqp.NewDelivery("orders", amqp.Delivery{MessageId: id})); err != nil {
		require.ErrorIs(t, err, idem.ErrDuplicate)
	}
}
