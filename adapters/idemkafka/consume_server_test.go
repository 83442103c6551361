package idemkafka

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/internal/kafkaserver"
	"github.com/idem-go/idem/internal/testkit"
)

// produceNoise writes each record in a batch of its own.
func (c *cluster) produceNoise(size int, ids ...string) {
	for _, id := range ids {
		c.write(withID(id, noise(size)))
	}
}

// The member's backlog keeps its partition paused, so no fetch tells it of the deletion.
func TestADeletedTopicsOffsetsStayOutOfItsSuccessor(t *testing.T) {
	orders := newTopics(t, kafkaserver.Shared(t).Brokers, 1)
	t.Parallel()
	refunds := newTopics(t, orders.brokers, 1)
	orders.produceNoise(30_000, ids("old", 20)...)
	opts := orders.opts(kgo.ConsumeTopics(orders.topic, refunds.topic))
	log, proceed, first, second := &testkit.Log{}, make(chan struct{}), runs{}, runs{}
	r := &Receiver{MaxUnsettled: 2, Logger: warnings(log), Handle: func(_ context.Context, d *Delivery) error {
		first.add(idOf(d))
		<-proceed
		return nil
	}}
	ended := make(chan error)
	go func() { ended <- Run(t.Context(), opts, r, 1) }()
	testkit.Eventually(t, "a record is to run", func() bool { return len(first.Items()) > 0 })
	orders.deleteTopic(orders.topic)
	proceed <- struct{}{}
	log.Await(t, "UNKNOWN_TOPIC")
	orders.producer = orders.newProducer() // the old one knows the topic's old ID
	orders.createTopic(orders.topic, 1)
	orders.produceNoise(1, ids("new", 30)...)
	close(proceed)
	err := testkit.Receive(t, "Run is to end", ended)
	assert.ErrorIs(t, err, kerr.UnknownTopicID)
	assert.ErrorContains(t, err, orders.topic+"/0: the topic was deleted")

	testkit.Start(t, func(ctx context.Context) error { return Run(ctx, opts, &Receiver{Handle: second.handle}, 1) })
	testkit.Eventually(t, "the last record is to run", func() bool { return second.of("new29") == 1 })
	assert.Equal(t, ids("new", 30), second.Items())
}

func TestAQuotaOfApacheKafkaIsNoOutage(t *testing.T) {
	orders := newTopics(t, kafkaserver.Shared(t).Brokers, 1)
	t.Parallel()
	orders.produceNoise(100_000, ids("", 30)...)
	_, err := orders.admin().AlterClientQuotas(t.Context(), []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: &orders.topic}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: "consumer_byte_rate", Value: 10_000}},
	}})
	require.NoError(t, err)
	testkit.Eventually(t, "the broker is to know the quota", func() bool {
		quotas, err := orders.admin().DescribeClientQuotas(t.Context(), true, []kadm.DescribeClientQuotaComponent{{Type: "client-id", MatchName: &orders.topic}})
		return err == nil && len(quotas) == 1
	})
	log := &testkit.Log{}
	r := &Receiver{Handle: succeed, Logger: warnings(log), Drain: time.Second}
	testkit.Start(t, func(ctx context.Context) error { return Run(ctx, orders.opts(kgo.ClientID(orders.topic)), r, 1) })
	log.Await(t, "consumer_byte_rate")
	assert.True(t, r.Status().Consuming)
	assert.Empty(t, log.Lines("SASL"))
}
