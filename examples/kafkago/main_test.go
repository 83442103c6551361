package main

import (
	"context"
	"testing"

	"github.com/segmentio/kafka-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/idem-go/idem/examples/internal/billing"
	"github.com/idem-go/idem/examples/internal/kafkatest"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

func TestService(t *testing.T) { kafkatest.TestService(t, serve) }

func TestKills(t *testing.T) { kafkatest.TestKills(t, serve) }

func TestPublisher(t *testing.T) {
	kafkatest.TestPublisher(t, func(t *testing.T, broker string) idemoutbox.Publisher {
		kafka.DefaultTransport.(*kafka.Transport).CloseIdleConnections() // it remembers a broker's topics, and the test's is new
		publisher, closePublisher := newPublisher(broker)
		t.Cleanup(func() { require.NoError(t, closePublisher()) })
		return publisher
	})
}

func TestARecordThatRetentionHasDeletedDoesNotStopTheLoop(t *testing.T) {
	cluster := kfake.MustCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "orders"))
	defer cluster.Close()
	broker := cluster.ListenAddrs()[0]
	publisher, closePublisher := newPublisher(broker)
	require.NoError(t, publisher.Publish(t.Context(), []idemoutbox.Message{{Topic: "orders"}})[0])
	require.NoError(t, closePublisher())
	require.NoError(t, cluster.DeleteRecords("orders", 0, 1))

	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	txns := &transactions{broker: broker}
	require.True(t, txns.skipAborted(func(context.Context, billing.Record) bool { return false })(ctx, billing.Record{Topic: "orders"}))
}
