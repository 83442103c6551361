package compat

import (
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/adapters/idemkafka"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

type kafka struct {
	t     *testing.T
	seeds kgo.Opt
}

func openKafka(t *testing.T) broker {
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, source, dead))
	require.NoError(t, err)
	t.Cleanup(cluster.Close)
	return kafka{t, kgo.SeedBrokers(cluster.ListenAddrs()...)}
}

func (b kafka) client(opts ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(opts, b.seeds)...)
	require.NoError(b.t, err)
	b.t.Cleanup(client.Close)
	return client
}

func (b kafka) put(q string, m wireMessage) {
	require.NoError(b.t, b.client().ProduceSync(b.t.Context(), m.record(q)).FirstErr())
}

func (m wireMessage) record(topic string) *kgo.Record {
	record := &kgo.Record{Topic: topic, Key: []byte(m.Properties["key"]), Value: []byte(m.Body)}
	for name, value := range m.Headers {
		record.Headers = append(record.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
	}
	return record
}

func (b kafka) get(q string) wireMessage {
	ctx, cancel := context.WithTimeout(b.t.Context(), testkit.Patience)
	defer cancel()
	fetches := b.client(kgo.ConsumeTopics(q)).PollRecords(ctx, 1)
	require.NoError(b.t, fetches.Err())
	record := fetches.Records()[0]
	m := wireMessage{Properties: map[string]string{"key": string(record.Key)}, Headers: map[string]string{}, Body: string(record.Value)}
	for _, h := range record.Headers {
		m.Headers[h.Key] = string(h.Value)
	}
	return m
}

func (b kafka) publisher() (idemoutbox.Publisher, string) {
	return idemkafka.NewPublisher(b.client()), source
}

func (b kafka) consume(ids idSource, result error) delivered {
	opts := []idemkafka.Option{idemkafka.WithDeadLetterTopic(dead)}
	switch ids {
	case defaultID:
	case outboxID:
		opts = append(opts, idemkafka.WithOutboxID())
	case tenantID:
		opts = append(opts, idemkafka.WithIDFrom(readTenant))
	}
	body := func(d *idemkafka.Delivery) string { return string(d.Msg().Value) }
	return consumeOne(b.t, result, body, func(ctx context.Context, r *idemkafka.Receiver) error {
		client := []kgo.Opt{b.seeds, kgo.ConsumerGroup(group), kgo.ConsumeTopics(source)}
		return idemkafka.Run(ctx, client, r, 1, opts...)
	})
}

func (b kafka) redrive() (int, error) {
	return idemkafka.Redrive(b.t.Context(), b.client(), dead, "")
}

func TestAnOutboxIDCountsOnlyInTheTopicOfIdemTopic(t *testing.T) {
	eachFixture(t, "messages-kafka", func(t *testing.T, released messagesDump) {
		if strings.HasSuffix(t.Name(), "/fd62ad8") {
			return // it wrote no idem-topic
		}
		for _, m := range []wireMessage{released.Outbox.Published, released.Outbox.Redriven} {
			for topic, counts := range map[string]bool{source: true, "derived": false} {
				id, err := idemkafka.NewDelivery(m.record(topic), idemkafka.WithLogger(slog.New(slog.DiscardHandler))).Identity()
				require.NoError(t, err)
				require.Equal(t, counts, id.ID == released.Outbox.Delivered.ID, "%s in %s", id.ID, topic)
			}
		}
	})
}
