package outbox

import (
	"context"
	"flag"
	"slices"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	wmamqp "github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	wmsql "github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/ThreeDotsLabs/watermill/components/forwarder"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

var forwarderTime = flag.Duration("forwarder-time", 15*time.Second, "stop Watermill's forwarder after this time, and take its rate so far")

// BenchmarkAgainstWatermill alternates between the relay and Watermill's forwarder on the
// same backlog. Both send persistent messages and wait for the confirms. The forwarder keeps
// one order over all messages, so it waits for each confirm before the next message.
func BenchmarkAgainstWatermill(b *testing.B) {
	s := newSystem(b)
	var ours, oneKey, theirs drained
	for range testkit.Rounds(b) {
		ours.add(s.drain(scaled(backlog)))
		oneKey.add(s.drainOneKey(scaled(oneKeyBacklog)))
		theirs.add(s.drainWithWatermill(scaled(backlog)))
	}
	b.ReportMetric(ours.rate(), "idem-msgs/s")
	b.ReportMetric(theirs.rate(), "watermill-msgs/s")
	b.ReportMetric(ours.rate()/theirs.rate(), "x-watermill")
	b.ReportMetric(oneKey.rate(), "one-key-msgs/s")
	b.ReportMetric(oneKey.rate()/theirs.rate(), "one-key-x-watermill")
	b.ReportMetric(float64(oneKey.statements)/float64(oneKey.messages), "one-key-trips/msg")
}

const forwarderTopic = "events"

// The batch is as large as the relay's; Watermill's default is 100.
var watermillSchema = wmsql.DefaultPostgreSQLSchema{SubscribeBatchSize: 1000}

func (s *system) drainWithWatermill(n int) drained {
	b, logger := s.b, watermill.NopLogger{}
	subscriber, err := wmsql.NewSubscriber(wmsql.BeginnerFromPgx(s.pool), wmsql.SubscriberConfig{
		SchemaAdapter:  watermillSchema,
		OffsetsAdapter: wmsql.DefaultPostgreSQLOffsetsAdapter{},
		PollInterval:   10 * time.Millisecond,
	}, logger)
	require.NoError(b, err)
	require.NoError(b, subscriber.SubscribeInitialize(forwarderTopic))
	s.enqueueWithWatermill(n)

	config := wmamqp.NewDurableQueueConfig(amqpURL)
	config.Publish.ConfirmDelivery = true
	config.Publish.ChannelPoolSize = 1 // by default each message opens a channel
	publisher, err := wmamqp.NewPublisher(config, logger)
	require.NoError(b, err)
	defer publisher.Close()

	ctx, stop := context.WithTimeout(b.Context(), *forwarderTime+time.Minute)
	defer stop()
	timed := &timedPublisher{Publisher: publisher, want: n, stop: stop}
	f, err := forwarder.NewForwarder(subscriber, timed, logger, forwarder.Config{ForwarderTopic: forwarderTopic})
	require.NoError(b, err)
	require.NoError(b, f.Run(ctx))
	require.NoError(b, subscriber.Close())

	require.Positive(b, timed.result.messages)
	s.purge(timed.result.messages)
	s.exec("DROP TABLE watermill_" + forwarderTopic + ", watermill_offsets_" + forwarderTopic)
	return timed.result
}

func (s *system) enqueueWithWatermill(n int) {
	table, err := wmsql.NewPublisher(wmsql.BeginnerFromPgx(s.pool), wmsql.PublisherConfig{SchemaAdapter: watermillSchema}, watermill.NopLogger{})
	require.NoError(s.b, err)
	publisher := forwarder.NewPublisher(table, forwarder.PublisherConfig{ForwarderTopic: forwarderTopic})
	msgs := make([]*message.Message, n)
	for i := range msgs {
		msgs[i] = message.NewMessage(watermill.NewUUID(), body)
	}
	for chunk := range slices.Chunk(msgs, keys) {
		require.NoError(s.b, publisher.Publish(s.name, chunk...))
	}
}

// timedPublisher measures from the forwarder's first message, so its start is not counted.
type timedPublisher struct {
	message.Publisher
	want   int
	stop   func()
	start  time.Time
	result drained
}

func (p *timedPublisher) Publish(topic string, msgs ...*message.Message) error {
	if p.start.IsZero() {
		p.start = time.Now()
	}
	if err := p.Publisher.Publish(topic, msgs...); err != nil {
		return err
	}
	p.result.messages += len(msgs)
	p.result.elapsed = time.Since(p.start)
	if p.result.messages >= p.want || p.result.elapsed >= *forwarderTime {
		p.stop()
	}
	return nil
}
