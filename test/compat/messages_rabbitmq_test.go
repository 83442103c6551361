package compat

import (
	"context"
	"strconv"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

// rabbitMQ is on a shared server, so its queues have another name in place of QUEUE.
type rabbitMQ struct {
	t       *testing.T
	name    string
	channel *amqp.Channel
}

func (b rabbitMQ) rename(text string) string { return strings.ReplaceAll(text, source, b.name) }

func dialRabbitMQ() (*amqp.Connection, error) {
	return amqp.Dial(testkit.RabbitMQ.URL())
}

func openRabbitMQ(t *testing.T) broker {
	conn, err := dialRabbitMQ()
	testkit.RabbitMQ.Require(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	channel, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, channel.Confirm(false))
	b := rabbitMQ{t, testkit.Name(), channel}
	for _, q := range []string{b.rename(source), b.rename(dead)} {
		_, err := channel.QueueDeclare(q, true, false, false, false, nil)
		require.NoError(t, err)
		t.Cleanup(func() { _, _ = channel.QueueDelete(q, false, false, false) })
		require.NoError(t, channel.QueueBind(q, q, exchangeName, false, nil))
	}
	return b
}

// exchangeName isn't the default exchange, which a dead letter wouldn't name.
const exchangeName = "amq.direct"

func (b rabbitMQ) put(q string, m wireMessage) {
	msg := amqp.Publishing{MessageId: m.Properties["message_id"], Headers: amqp.Table{}, Body: []byte(m.Body)}
	for name, value := range m.Headers {
		msg.Headers[name] = b.rename(value)
	}
	confirm, err := b.channel.PublishWithDeferredConfirm(exchangeName, b.rename(q), false, false, msg)
	require.NoError(b.t, err)
	require.True(b.t, confirm.Wait())
}

func (b rabbitMQ) get(q string) wireMessage {
	msg, ok, err := b.channel.Get(b.rename(q), true)
	require.NoError(b.t, err)
	require.True(b.t, ok)
	m := wireMessage{Headers: map[string]string{}, Body: string(msg.Body)}
	m.Properties = map[string]string{"message_id": msg.MessageId, "delivery_mode": strconv.Itoa(int(msg.DeliveryMode))}
	for name, value := range msg.Headers {
		require.IsType(b.t, "", value, name)
		m.Headers[name] = strings.ReplaceAll(value.(string), b.name, source)
	}
	return m
}

func (b rabbitMQ) publisher() (idemoutbox.Publisher, string) {
	p := idemamqp.NewPublisher(dialRabbitMQ, exchangeName)
	b.t.Cleanup(func() { _ = p.Close() })
	return p, b.name
}

func (b rabbitMQ) consume(ids idSource, result error) delivered {
	opts := []idemamqp.Option{idemamqp.WithDeadLetterQueue(b.rename(dead))}
	if ids == tenantID {
		opts = append(opts, idemamqp.WithIDFrom(readTenant))
	}
	var exchange string
	body := func(d *idemamqp.Delivery) string {
		exchange = d.Msg().Exchange
		return string(d.Msg().Body)
	}
	seen := consumeOne(b.t, result, body, func(ctx context.Context, r *idemamqp.Receiver) error {
		return idemamqp.Run(ctx, dialRabbitMQ, b.name, r, 1, opts...)
	})
	require.Equal(b.t, exchangeName, exchange, "a redriven message keeps its route")
	return seen
}

func (b rabbitMQ) redrive() (int, error) {
	return idemamqp.Redrive(b.t.Context(), dialRabbitMQ, b.rename(dead), b.name)
}
