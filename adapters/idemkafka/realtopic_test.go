package idemkafka

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/internal/testkit"
)

// realTopic is a topic on Apache Kafka, with a client that writes to it.
type realTopic struct {
	t       testing.TB
	brokers []string
	name    string
	client  *kgo.Client
	admin   *kadm.Client
}

func newRealTopic(t testing.TB, brokers []string, partitions int) *realTopic {
	r := &realTopic{t: t, brokers: brokers, name: testkit.Name()}
	r.create(partitions)
	t.Cleanup(func() { _, _ = r.admin.DeleteTopic(context.Background(), r.name) })
	return r
}

// create makes a new client too, since the old one knows the topic's old ID.
func (r *realTopic) create(partitions int) {
	client, err := kgo.NewClient(kgo.SeedBrokers(r.brokers...), kgo.DefaultProduceTopic(r.name),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MaxBufferedBytes(16<<20))
	require.NoError(r.t, err)
	r.t.Cleanup(client.Close)
	r.client, r.admin = client, kadm.NewClient(client)
	created, err := r.admin.CreateTopic(r.t.Context(), int32(partitions), 1, nil, r.name)
	require.NoError(r.t, err)
	testkit.Eventually(r.t, "the broker is to know the topic", func() bool {
		resp, err := metadataRequest([]string{r.name}).RequestWith(r.t.Context(), client)
		return err == nil && resp.Topics[0].TopicID == created.ID
	})
}

// opts returns the client options of the README, for a new group, and more.
func (r *realTopic) opts(more ...kgo.Opt) []kgo.Opt {
	return append([]kgo.Opt{kgo.SeedBrokers(r.brokers...), kgo.ConsumerGroup(testkit.Name()), kgo.ConsumeTopics(r.name)}, more...)
}
