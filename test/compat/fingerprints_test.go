package compat

import (
	"context"
	"errors"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/redisstore"
)

func TestFingerprintsInSQL(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, name string, open func(*testing.T) database) {
		withFixture(t, "fingerprints-"+name, func(t *testing.T) tableDump {
			d := open(t)
			require.NoError(t, d.migrate(t.Context()))
			writeKeptFingerprint(t, d.store)
			writeInboxFingerprints(t, d.inTx)
			return d.dump(t)
		}, func(t *testing.T, dump tableDump) {
			d := open(t).load(t, dump)
			checkKeptFingerprint(t, d.store)
			checkInboxFingerprints(t, d.inTx)
		})
	})
}

func TestFingerprintsInRedis(t *testing.T) {
	t.Parallel()
	withFixture(t, "fingerprints-redisstore", func(t *testing.T) map[string]string {
		client := startRedis(t)
		writeKeptFingerprint(t, redisstore.New(client))
		return dumpRedis(t, client)
	}, func(t *testing.T, dump map[string]string) {
		checkKeptFingerprint(t, redisstore.New(loadRedis(t, dump)))
	})
}

func fingerprintOf(cents string) idemstore.Fingerprint {
	return idemstore.NewFingerprint(1, []byte("order-1"), []byte(cents))
}

// writeKeptFingerprint lets a charge fail, which leaves only the claim of KeepFingerprint.
func writeKeptFingerprint(t *testing.T, store idemstore.Store) {
	require.ErrorIs(t, failToCharge(t, store, "500"), errDeclined)
}

func checkKeptFingerprint(t *testing.T, store idemstore.Store) {
	require.ErrorIs(t, failToCharge(t, store, "900"), idemstore.ErrMismatch)
	require.ErrorIs(t, failToCharge(t, store, "500"), errDeclined, "the first request may run again")
}

func failToCharge(t *testing.T, store idemstore.Store, cents string) error {
	runner := &idemstore.ClaimFirst{Store: store, KeepFingerprint: true}
	claim := idemstore.Claim{ID: idemstore.NewID("charge", "order-1"), Fingerprint: fingerprintOf(cents)}
	_, err := runner.Run(t.Context(), claim, keep, func(context.Context) ([]byte, error) { return nil, errDeclined })
	require.NoError(t, runner.Close(t.Context()))
	return err
}

// inboxEntries handle a message with a fingerprint. They report whether its handler ran.
var inboxEntries = map[string]func(ctx context.Context, runner idemstore.Runner, id, cents string) (bool, error){
	"Inbox": func(ctx context.Context, runner idemstore.Runner, id, cents string) (ran bool, err error) {
		handle := idemstore.Inbox(runner, "billing", func(context.Context, *idemamqp.Delivery) error {
			ran = true
			return nil
		}, idemstore.WithInboxWindow(keep), idemstore.WithInboxFingerprint(func(*idemamqp.Delivery) idemstore.Fingerprint { return fingerprintOf(cents) }))
		if err = handle(ctx, idemamqp.NewDelivery("orders", amqp.Delivery{MessageId: id})); errors.Is(err, idem.ErrDuplicate) {
			err = nil
		}
		return ran, err
	},
	"Do": func(ctx context.Context, runner idemstore.Runner, id, cents string) (bool, error) {
		return idemstore.Do(ctx, runner, "billing", idem.IDAt(id, "orders"), func(context.Context) error { return nil },
			idemstore.WithInboxWindow(keep), idemstore.WithDoFingerprint(fingerprintOf(cents)))
	},
}

// writeInboxFingerprints handles one message through each entry, whose name is the message's id.
func writeInboxFingerprints(t *testing.T, runner idemstore.Runner) {
	for id, handle := range inboxEntries {
		ran, err := handle(t.Context(), runner, id, "500")
		require.NoError(t, err)
		require.True(t, ran)
	}
}

func checkInboxFingerprints(t *testing.T, runner idemstore.Runner) {
	for id := range inboxEntries {
		for reader, handle := range inboxEntries {
			ran, err := handle(t.Context(), runner, id, "500")
			require.NoError(t, err, "%s reads the claim of %s", reader, id)
			require.False(t, ran, "%s reads the claim of %s", reader, id)
			_, err = handle(t.Context(), runner, id, "900")
			require.ErrorIs(t, err, idemstore.ErrMismatch, "%s reads the claim of %s", reader, id)
		}
	}
}
