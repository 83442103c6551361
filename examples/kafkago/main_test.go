package main

import (
	"context"
	"testing"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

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

func clusterWithOneOrder(t *testing.T) (cluster *kfake.Cluster, broker string) {
	cluster = kfake.MustCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "orders"))
	t.Cleanup(cluster.Close)
	broker = cluster.ListenAddrs()[0]
	publisher, closePublisher := newPublisher(broker)
	require.NoError(t, publisher.Publish(t.Context(), []idemoutbox.Message{{Topic: "orders"}})[0])
	require.NoError(t, closePublisher())
	return cluster, broker
}

func TestAFetchWithoutAResponseDoesNotStopTheLoop(t *testing.T) {
	defer func(timeout time.Duration) { fetchTimeout = timeout }(fetchTimeout)
	fetchTimeout = testkit.ByTier(time.Second, time.Second, fetchTimeout)
	cluster, broker := clusterWithOneOrder(t)
	cluster.ControlKey(kmsg.Fetch.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
		return nil, nil, true // the first fetch gets no response
	})

	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	txns, handled := &transactions{broker: broker, committed: make(map[int]map[int64]bool)}, false
	txns.skipAborted(func(context.Context, billing.Record) bool {
		handled = true
		return true
	})(ctx, billing.Record{Topic: "orders"})
	require.True(t, handled)
}

func TestARecordThatRetentionHasDeletedDoesNotStopTheLoop(t *testing.T) {
	cluster, broker := clusterWithOneOrder(t)
	require.NoError(t, cluster.DeleteRecords("orders", 0, 1))

	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	txns := &transactions{broker: broker}
	require.True(t, txns.skipAborted(func(context.Context, billing.Record) bool { return false })(ctx, billing.Record{Topic: "orders"}))
}
