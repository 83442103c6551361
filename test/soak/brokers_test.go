//go:build slow

package soak

import (
	"context"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/adapters/idemnats"
	"github.com/idem-go/idem/adapters/idemredis"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
)

func openRabbitMQ(t *testing.T, direct, network string) broker {
	conn, err := amqp.Dial(direct)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	queue := testkit.Name()
	_, err = ch.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = ch.QueueDelete(queue, false, false, false) })
	return broker{
		publish: func(ctx context.Context, id string) error {
			return ch.PublishWithContext(ctx, "", queue, false, false, amqp.Publishing{MessageId: id})
		},
		consume: func(ctx context.Context, guard idem.IdempotencyGuard, handle func(string) error) error {
			r := &idemamqp.Receiver{Guard: guard, Handle: func(_ context.Context, d *idemamqp.Delivery) error { return handle(d.Msg().MessageId) }}
			return idemamqp.Run(ctx, func() (*amqp.Connection, error) { return amqp.Dial(network) }, queue, r, 8)
		},
	}
}

func openJetStream(t *testing.T, direct, network string) broker {
	connect := func(url string) jetstream.JetStream {
		conn, err := nats.Connect(url, nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond))
		require.NoError(t, err)
		t.Cleanup(conn.Close)
		js, err := jetstream.New(conn)
		require.NoError(t, err)
		return js
	}
	js, far := connect(direct), connect(network)
	stream := testkit.Name()
	_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: stream, Subjects: []string{stream}})
	require.NoError(t, err)
	t.Cleanup(func() { _ = js.DeleteStream(context.Background(), stream) })
	_, err = js.CreateConsumer(t.Context(), stream, jetstream.ConsumerConfig{Durable: "soak", AckPolicy: jetstream.AckExplicitPolicy, AckWait: 5 * time.Second})
	require.NoError(t, err)
	return broker{
		publish: func(ctx context.Context, id string) error {
			_, err := js.PublishMsg(ctx, &nats.Msg{Subject: stream, Header: nats.Header{"Order": {id}}})
			return err
		},
		consume: func(ctx context.Context, guard idem.IdempotencyGuard, handle func(string) error) error {
			id := func(m jetstream.Msg) string { return m.Headers().Get("Order") }
			r := &idemnats.Receiver{Guard: guard, Handle: func(_ context.Context, d *idemnats.Delivery) error { return handle(id(d.Msg())) }}
			return idemnats.Run(ctx, far, stream, "soak", r, 8, idemnats.WithID(id))
		},
	}
}

func openRedis(t *testing.T, direct, network string) broker {
	connect := func(url string) *redis.Client {
		options, err := redis.ParseURL(url)
		require.NoError(t, err)
		client := redis.NewClient(options)
		t.Cleanup(func() { _ = client.Close() })
		return client
	}
	client, far := connect(direct), connect(network)
	stream := testkit.Name()
	require.NoError(t, client.XGroupCreateMkStream(t.Context(), stream, "soak", "0").Err())
	t.Cleanup(func() { _ = client.Del(context.Background(), stream) })
	return broker{
		publish: func(ctx context.Context, id string) error {
			return client.XAdd(ctx, &redis.XAddArgs{Stream: stream, Values: []string{"id", id}}).Err()
		},
		consume: func(ctx context.Context, guard idem.IdempotencyGuard, handle func(string) error) error {
			id := idemredis.Field("id")
			r := &idemredis.Receiver{Guard: guard, Handle: func(_ context.Context, d *idemredis.Delivery) error { return handle(id(d.Msg())) }}
			return idemredis.Run(ctx, far, stream, "soak", r, 8, idemredis.WithID(id))
		},
	}
}
