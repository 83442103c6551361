package compat

import (
	"cmp"
	"context"
	"os"
	"strconv"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/servers"
)

type rabbitMQ struct {
	t       *testing.T
	name    string
	channel *amqp.Channel
}

func dialRabbitMQ() (*amqp.Connection, error) {
	return amqp.Dial(cmp.Or(os.Getenv("IDEM_AMQP_URL"), "amqp://guest:guest@127.0.0.1:5672/"))
}

func openRabbitMQ(t *testing.T, name string) broker {
	conn, err := dialRabbitMQ()
	if err != nil {
		servers.Missing(t, "RabbitMQ", "IDEM_AMQP_URL", "its URL", err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	channel, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, channel.Confirm(false))
	for _, q := range []queue{source, dead} {
		_, err := channel.QueueDeclare(q.of(name), true, false, false, false, nil)
		require.NoError(t, err)
		t.Cleanup(func() { _, _ = channel.QueueDelete(q.of(name), false, false, false) })
		require.NoError(t, channel.QueueBind(q.of(name), q.of(name), exchangeName, false, nil))
	}
	return rabbitMQ{t, name, channel}
}

// exchangeName isn't the default exchange, which a dead letter wouldn't name.
const exchangeName = "amq.direct"

func (b rabbitMQ) put(q queue, m wireMessage) {
	msg := amqp.Publishing{MessageId: m.Properties["message_id"], Headers: amqp.Table{}, Body: []byte(m.Body)}
	for name, value := range m.Headers {
		msg.Headers[name] = value
	}
	confirm, err := b.channel.PublishWithDeferredConfirm(exchangeName, q.of(b.name), false, false, msg)
	require.NoError(b.t, err)
	require.True(b.t, confirm.Wait())
}

func (b rabbitMQ) get(q queue) wireMessage {
	msg, ok, err := b.channel.Get(q.of(b.name), true)
	require.NoError(b.t, err)
	require.True(b.t, ok)
	m := wireMessage{Headers: map[string]string{}, Body: string(msg.Body)}
	m.Properties = map[string]string{"message_id": msg.MessageId, "delivery_mode": strconv.Itoa(int(msg.DeliveryMode))}
	for name, value := range msg.Headers {
		require.IsType(b.t, "", value, name)
		m.Headers[name] = value.(string)
	}
	return m
}

func (b rabbitMQ) publisher() (idemoutbox.Publisher, string) {
	p := idemamqp.NewPublisher(dialRabbitMQ, exchangeName)
	b.t.Cleanup(func() { _ = p.Close() })
	return p, b.name
}

func (b rabbitMQ) consume(_ bool, result error) delivered {
	var exchange string
	body := func(d *idemamqp.Delivery) string {
		exchange = d.Msg().Exchange
		return string(d.Msg().Body)
	}
	seen := consumeOne(b.t, result, body, func(ctx context.Context, r *idemamqp.Receiver) error {
		return idemamqp.Run(ctx, dialRabbitMQ, b.name, r, 1, idemamqp.WithDeadLetterQueue(dead.of(b.name)))
	})
	require.Equal(b.t, exchangeName, exchange, "a redriven message keeps its route")
	return seen
}

func (b rabbitMQ) redrive() (int, error) {
	return idemamqp.Redrive(b.t.Context(), dialRabbitMQ, dead.of(b.name), b.name)
}
