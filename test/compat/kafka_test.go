package compat

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemkafka"
	"github.com/idem-go/idem/internal/testkit"
)

const (
	topic, group = "orders", "billing"
	lastOffset   = 9
)

// kafkaCommit is the commit of a consumer that stopped with gaps between its settled records.
type kafkaCommit struct {
	TopicID     string
	Offset      int64
	LeaderEpoch int32
	Metadata    string
	Unsettled   []idem.Identity
}

func TestKafka(t *testing.T) {
	t.Parallel()
	withFixture(t, "kafka", recordKafka, checkKafka)
}

func recordKafka(t *testing.T) kafkaCommit {
	cluster, admin := startKafka(t)
	commit := kafkaCommit{TopicID: fmt.Sprintf("%x", cluster.TopicInfo(topic).TopicID)}
	consume(t, cluster, func(d *idemkafka.Delivery, id idem.Identity) {
		if slices.Contains([]int64{2, 5, 6, lastOffset}, d.Record().Offset) {
			commit.Unsettled = append(commit.Unsettled, id)
			return
		}
		require.NoError(t, d.Ack(t.Context()))
	})
	request := kmsg.NewPtrOffsetFetchRequest()
	request.Group = group
	response, err := request.RequestWith(t.Context(), admin)
	require.NoError(t, err)
	partition := response.Topics[0].Partitions[0]
	commit.Offset, commit.LeaderEpoch, commit.Metadata = partition.Offset, partition.LeaderEpoch, *partition.Metadata
	return commit
}

func checkKafka(t *testing.T, commit kafkaCommit) {
	cluster, admin := startKafka(t)
	// The metadata names the topic by its ID, which each new cluster draws at random.
	topicID := cluster.TopicInfo(topic).TopicID
	metadata := strings.Replace(commit.Metadata, commit.TopicID, fmt.Sprintf("%x", topicID), 1)
	request := kmsg.NewPtrOffsetCommitRequest()
	request.Group = group
	request.Topics = []kmsg.OffsetCommitRequestTopic{{
		Topic: topic, TopicID: topicID,
		Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: commit.Offset, LeaderEpoch: commit.LeaderEpoch, Metadata: &metadata}},
	}}
	response, err := request.RequestWith(t.Context(), admin)
	require.NoError(t, err)
	require.Zero(t, response.Topics[0].Partitions[0].ErrorCode)

	var delivered []idem.Identity
	consume(t, cluster, func(d *idemkafka.Delivery, id idem.Identity) {
		delivered = append(delivered, id)
		require.NoError(t, d.Ack(t.Context()))
	})
	require.Equal(t, commit.Unsettled, delivered)
}

// startKafka returns a cluster whose one partition is filled up to lastOffset.
func startKafka(t *testing.T) (*kfake.Cluster, *kgo.Client) {
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, topic))
	require.NoError(t, err)
	t.Cleanup(cluster.Close)
	client, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...))
	require.NoError(t, err)
	t.Cleanup(client.Close)
	for offset := range lastOffset + 1 {
		record := &kgo.Record{Topic: topic, Headers: []kgo.RecordHeader{{Key: "id", Value: fmt.Append(nil, "order-", offset)}}}
		require.NoError(t, client.ProduceSync(t.Context(), record).FirstErr())
	}
	return cluster, client
}

// consume joins the group, visits the deliveries up to lastOffset, and commits as it leaves.
func consume(t *testing.T, cluster *kfake.Cluster, visit func(*idemkafka.Delivery, idem.Identity)) {
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	source, err := idemkafka.New(idemkafka.HeaderID("id"))
	require.NoError(t, err)
	options := []kgo.Opt{kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic)}
	client, err := kgo.NewClient(append(options, source.Opts()...)...)
	require.NoError(t, err)
	defer client.Close()
	for {
		d, err := source.Next(ctx)
		require.NoError(t, err)
		id, err := d.Identity()
		require.NoError(t, err)
		visit(d, id)
		if d.Record().Offset == lastOffset {
			return
		}
	}
}
