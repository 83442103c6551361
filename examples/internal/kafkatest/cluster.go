package kafkatest

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/internal/kafkaserver"
	"github.com/idem-go/idem/internal/testkit"
)

// sharedBroker returns the address of Apache Kafka, or "" for kfake.
func sharedBroker(t *testing.T) string {
	if !kafkaserver.HasShared() {
		return ""
	}
	return kafkaserver.Shared(t).Brokers[0]
}

// privateBroker is sharedBroker for a service, whose topics and group have fixed names.
func privateBroker(t *testing.T) string {
	if !kafkaserver.HasShared() {
		return ""
	}
	return kafkaserver.Start(t, kafkaserver.Shared(t).Version, 1).Brokers[0]
}

// newCluster creates topics until the test ends: on broker, or on a new kfake if broker is "".
func newCluster(t *testing.T, broker string, partitions int32, topics ...string) *world {
	w := &world{t: t, broker: broker}
	if broker == "" {
		w.fake = kfake.MustCluster(kfake.NumBrokers(1))
		t.Cleanup(w.fake.Close)
		w.broker = w.fake.ListenAddrs()[0]
	}
	w.client = w.connect()
	created, err := w.admin().CreateTopics(t.Context(), partitions, 1, nil, topics...)
	require.NoError(t, err)
	require.NoError(t, created.Error())
	t.Cleanup(func() {
		deleted, err := w.admin().DeleteTopics(context.Background(), topics...) // and with them the group's offsets
		require.NoError(t, err)
		require.NoError(t, deleted.Error())
	})
	testkit.Eventually(t, "the topics are to have leaders", func() bool {
		ends, err := w.admin().ListEndOffsets(t.Context(), topics...)
		return err == nil && ends.Error() == nil
	})
	return w
}

func (w *world) admin() *kadm.Client { return kadm.NewClient(w.client) }

// committed returns the sum of the group's offsets.
func (w *world) committed() (sum int64) {
	commits, err := w.admin().FetchOffsets(w.t.Context(), "billing")
	require.NoError(w.t, err)
	for _, commit := range commits["orders"] {
		sum += commit.At
	}
	return sum
}

// read returns what a topic has now.
func (w *world) read(topic string) (records []*kgo.Record) {
	ends, err := w.admin().ListEndOffsets(w.t.Context(), topic)
	require.NoError(w.t, err)
	require.NoError(w.t, ends.Error())
	var n int64
	for _, end := range ends[topic] {
		n += end.Offset
	}
	consumer := w.connect(kgo.ConsumeTopics(topic))
	for int64(len(records)) < n {
		fetches := consumer.PollFetches(w.t.Context())
		require.NoError(w.t, fetches.Err())
		records = append(records, fetches.Records()...)
	}
	return records
}
