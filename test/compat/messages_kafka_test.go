package compat

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/adapters/idemkafka"
	"github.com/idem-go/idem/idemoutbox"
)

type kafka struct {
	t     *testing.T
	name  string
	seeds kgo.Opt
}

func openKafka(t *testing.T, name string) broker {
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, name, dead.of(name)))
	require.NoError(t, err)
	t.Cleanup(cluster.Close)
	return kafka{t, name, kgo.SeedBrokers(cluster.ListenAddrs()...)}
}

func (b kafka) client(opts ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(opts, b.seeds)...)
	require.NoError(b.t, err)
	b.t.Cleanup(client.Close)
	return client
}

func (b kafka) put(q queue, m wireMessage) {
	record := &kgo.Record{Topic: q.of(b.name), Key: []byte(m.Properties["key"]), Value: []byte(m.Body)}
	for name, value := range m.Headers {
		record.Headers = append(record.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
	}
	require.NoError(b.t, b.client().ProduceSync(b.t.Context(), record).FirstErr())
}

func (b kafka) get(q queue) wireMessage {
	ctx, cancel := context.WithTimeout(b.t.Context(), time.Minute)
	defer cancel()
	fetches := b.client(kgo.ConsumeTopics(q.of(b.name))).PollRecords(ctx, 1)
	require.NoError(b.t, fetches.Err())
	record := fetches.Records()[0]
	m := wireMessage{Properties: map[string]string{"key": string(record.Key)}, Headers: map[string]string{}, Body: string(record.Value)}
	for _, h := range record.Headers {
		m.Headers[h.Key] = string(h.Value)
	}
	return m
}

func (b kafka) publisher() (idemoutbox.Publisher, string) {
	return idemkafka.NewPublisher(b.client()), b.name
}

func (b kafka) consume(outboxID bool, result error) delivered {
	opts := []idemkafka.Option{idemkafka.WithDeadLetterTopic(dead.of(b.name))}
	if outboxID {
		opts = append(opts, idemkafka.WithOutboxID())
	}
	body := func(d *idemkafka.Delivery) string { return string(d.Msg().Value) }
	return consumeOne(b.t, result, body, func(ctx context.Context, r *idemkafka.Receiver) error {
		client := []kgo.Opt{b.seeds, kgo.ConsumerGroup(group), kgo.ConsumeTopics(b.name)}
		return idemkafka.Run(ctx, client, r, 1, opts...)
	})
}

func (b kafka) redrive() (int, error) {
	return idemkafka.Redrive(b.t.Context(), b.client(), dead.of(b.name), "")
}
