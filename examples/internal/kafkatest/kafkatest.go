// Package kafkatest tests the examples for Kafka clients, on kfake.
package kafkatest

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/internal/testkit"
)

// Consume passes the values of the topic "orders" to charge, in the group "billing", until ctx ends.
type Consume func(ctx context.Context, broker string, charge func(context.Context, []byte) error) error

// CommitsInOrder tests that a failure is retried, a duplicate is skipped, and a restart goes on
// with the first record that wasn't handled.
func CommitsInOrder(t *testing.T, consume Consume) {
	t.Helper()
	cluster, producer := start(t)
	produce(t, producer, "a:1", "b:1", "a:1", "c:1", "d:1")
	committed := func() int64 { return cluster.GroupInfo("billing").Commits["orders"][0].Offset }

	runs := runUntil(t, cluster, consume, "c:1", map[string]int{"b:1": 1, "c:1": 1})
	require.Equal(t, []string{"a:1", "b:1", "b:1", "c:1"}, runs)
	require.EqualValues(t, 3, committed())

	require.Equal(t, []string{"c:1", "d:1"}, runUntil(t, cluster, consume, "d:1", nil))
	require.EqualValues(t, 5, committed())
}

// SkipsAborted tests that only the records of committed transactions run.
func SkipsAborted(t *testing.T, consume Consume) {
	t.Helper()
	cluster, producer := start(t, kgo.TransactionalID("shop"))
	transact := func(end kgo.TransactionEndTry, orders ...string) {
		require.NoError(t, producer.BeginTransaction())
		for _, order := range orders {
			produce(t, producer, order, order) // a batch of two
		}
		require.NoError(t, producer.EndTransaction(t.Context(), end))
	}
	transact(kgo.TryAbort, "a:100", "b:5")
	transact(kgo.TryCommit, "a:80")
	transact(kgo.TryAbort, "c:9")
	transact(kgo.TryCommit, "d:1", "e:1")
	require.Equal(t, []string{"a:80", "d:1", "e:1"}, runUntil(t, cluster, consume, "e:1", nil))
}

func start(t *testing.T, producerOpts ...kgo.Opt) (*kfake.Cluster, *kgo.Client) {
	t.Helper()
	cluster, err := kfake.NewCluster(kfake.SeedTopics(1, "orders"))
	require.NoError(t, err)
	t.Cleanup(cluster.Close)
	producer, err := kgo.NewClient(append(producerOpts, kgo.SeedBrokers(cluster.ListenAddrs()...))...)
	require.NoError(t, err)
	t.Cleanup(producer.Close)
	return cluster, producer
}

// produce writes orders of the form id:amount.
func produce(t *testing.T, producer *kgo.Client, orders ...string) {
	t.Helper()
	var records []*kgo.Record
	for _, order := range orders {
		id, _, _ := strings.Cut(order, ":")
		records = append(records, &kgo.Record{Topic: "orders", Value: []byte(order), Headers: []kgo.RecordHeader{{Key: "id", Value: []byte(id)}}})
	}
	require.NoError(t, producer.ProduceSync(t.Context(), records...).FirstErr())
}

// runUntil stops the consumer during the run of last, and returns all runs. Each order fails as
// often as failures says.
func runUntil(t *testing.T, cluster *kfake.Cluster, consume Consume, last string, failures map[string]int) (runs []string) {
	t.Helper()
	ctx, stop := context.WithTimeout(t.Context(), testkit.Patience)
	defer stop()
	require.NoError(t, consume(ctx, cluster.ListenAddrs()[0], func(_ context.Context, value []byte) error {
		order := string(value)
		runs = append(runs, order)
		if order == last {
			stop()
		}
		if failures[order] > 0 {
			failures[order]--
			return errors.New("the bank is closed")
		}
		return nil
	}))
	return runs
}
