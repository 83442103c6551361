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
			require.True(t, inboxRuns(t, d.inTx))
			return d.dump(t)
		}, func(t *testing.T, dump tableDump) {
			d := open(t).load(t, dump)
			callOnce(t, d.inTx, false)
			require.False(t, inboxRuns(t, d.inTx))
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

func inboxRuns(t *testing.T, runner idemstore.Runner) (ran bool) {
	handle := idemstore.Inbox(runner, "billing", func(context.Context, *idemamqp.Delivery) error {
		ran = true
		return nil
	})
	if err := handle(t.Context(), idemamqp.NewDelivery("orders", amqp.Delivery{MessageId: "m1"})); err != nil {
		require.ErrorIs(t, err, idem.ErrDuplicate)
	}
	return ran
}
