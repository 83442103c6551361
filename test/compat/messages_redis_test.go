package compat

import (
	"context"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemredis"
	"github.com/idem-go/idem/idemoutbox"
)

const bodyField = "idem-body"

type redisStreams struct {
	t      *testing.T
	client *redis.Client
}

func openRedisStreams(t *testing.T) broker {
	client := startRedis(t)
	require.NoError(t, client.XGroupCreateMkStream(t.Context(), source, group, "0").Err())
	return redisStreams{t, client}
}

func (b redisStreams) put(q string, m wireMessage) {
	fields := []string{bodyField, m.Body}
	for name, value := range m.Headers {
		fields = append(fields, name, value)
	}
	require.NoError(b.t, b.client.XAdd(b.t.Context(), &redis.XAddArgs{Stream: q, Values: fields}).Err())
}

func (b redisStreams) get(q string) wireMessage {
	entries, err := b.client.XRange(b.t.Context(), q, "-", "+").Result()
	require.NoError(b.t, err)
	require.Len(b.t, entries, 1)
	m := wireMessage{Headers: map[string]string{}}
	for name, value := range entries[0].Values {
		m.Headers[name] = value.(string)
	}
	m.Body = m.Headers[bodyField]
	delete(m.Headers, bodyField)
	return m
}

func (b redisStreams) publisher() (idemoutbox.Publisher, string) {
	return idemredis.NewPublisher(b.client), source
}

func (b redisStreams) consume(ids idSource, result error) delivered {
	opts := []idemredis.Option{idemredis.WithDeadLetterStream(dead)}
	switch ids {
	case defaultID:
	case outboxID:
		opts = append(opts, idemredis.WithOutboxID())
	case tenantID:
		opts = append(opts, idemredis.WithIDFrom(readTenant))
	}
	body := func(d *idemredis.Delivery) string { return d.Header(bodyField) }
	return consumeOne(b.t, result, body, func(ctx context.Context, r *idemredis.Receiver) error {
		return idemredis.Run(ctx, b.client, source, group, r, 1, opts...)
	})
}

func (b redisStreams) redrive() (int, error) {
	return idemredis.Redrive(b.t.Context(), b.client, dead, source)
}
