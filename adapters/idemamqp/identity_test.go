package idemamqp

import (
	"strings"
	"testing"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/internal/testkit"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTheIDsOfOtherProducers(t *testing.T) {
	t.Parallel()
	q := newQueue(t, "classic")
	binary := amqp.Table{"cloudEvents_source": "shop", "cloudEvents_id": []byte("1")}
	msgs := []amqp.Publishing{
		{Headers: binary},
		{Headers: binary, ContentType: "application/cloudevents+json", Body: []byte(`{"specversion":"1.0","source":"shop","id":"2"}`)},
		{Headers: amqp.Table{"task": "bill", "id": "3", "retries": int32(0)}},
		{Headers: amqp.Table{"task": "bill", "id": "3", "retries": int32(1)}},
		{MessageId: "fallback"},
		{MessageId: "broken", Body: []byte("{")},
	}
	q.send("", q.name, append(msgs, msgs...)...)
	b := newBooks(t, succeed)
	b.MaxAttempts = 1
	q.run(b.Receiver, dial, WithIDFrom(idemid.First(idemid.CloudEvents, idemid.Celery)))
	testkit.Eventually(q, "all settled", func() bool { return b.result(idem.Handled)+b.result(idem.Skipped)+b.result(idem.Rejected) == 12 })
	assert.Equal(t, []int{5, 5, 0}, []int{b.result(idem.Handled), b.result(idem.Skipped), b.runsOf("broken")})
	assert.Equal(t, 1, strings.Count(b.log.String(), "WithIDFrom found no id"))

	require.ErrorIs(t, Run(t.Context(), dial, q.name, b.Receiver, 1, WithIDFrom(nil)), idem.ErrInvalidOption)
}

func TestTheNilUUIDIsNoFallback(t *testing.T) {
	for messageID, want := range map[string]string{"m1": "m1", "00000000-0000-0000-0000-000000000000": ""} {
		assert.Equal(t, want, NewDelivery("orders", amqp.Delivery{MessageId: messageID}).fallbackID())
	}
}
