package main

import (
	"context"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/internal/testkit"
	_ "github.com/jackc/pgx/v5/stdlib" // for testkit
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// newQueue returns the name of a queue that is deleted after the test, and a channel. The queue
// is bound to the topic of its own name.
func newQueue(t *testing.T) (string, *amqp.Channel) {
	queue := testkit.Name()
	conn, err := dial()
	testkit.RabbitMQ.Require(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, idemamqp.DeclareQueue(conn, queue))
	require.NoError(t, ch.QueueBind(queue, queue, exchange, false, nil))
	t.Cleanup(func() {
		_, _ = ch.QueueDelete(queue, false, false, false)
		_, _ = ch.QueueDelete(queue+".dead", false, false, false)
	})
	return queue, ch
}

func TestThreeReplicasChargeForEachOrderOnce(t *testing.T) {
	t.Parallel()
	const orders = 50
	queue, ch := newQueue(t)
	_, dsn := testkit.PostgresSchema(t)
	topic := queue + ".paid"
	require.NoError(t, ch.PublishWithContext(t.Context(), "", queue, false, false, amqp.Publishing{Body: []byte("order without an id")}))

	var mu sync.Mutex
	charges := make(map[string]int)
	outages, declines := 0, 0
	charge := func(_ context.Context, order, _ string) error {
		mu.Lock()
		defer mu.Unlock()
		if order == "order-7" && declines == 0 { // afterwards the card has money
			declines++
			return errDeclined
		}
		if order == "order-8" && outages < 3 {
			outages++
			return errProviderDown
		}
		charges[order]++
		return nil
	}
	published := false
	runThree(t, func(ctx context.Context) error { return consume(ctx, dsn, queue, topic, charge) }, func() bool {
		if !published && state(t, ch, queue).Consumers == 3 { // they have bound the queue
			require.NoError(t, publish(t.Context(), topic, orders))
			published = true
		}
		mu.Lock()
		defer mu.Unlock()
		return len(charges) == orders-1 && declines == 1 && count(t, ch, queue+".dead") >= 1
	})
	require.Len(t, charges, orders-1)
	require.NotContains(t, charges, "order-7")
	for order, n := range charges {
		require.Equal(t, 1, n, order)
	}
	// A quorum queue that is slow to respond counts as empty.
	testkit.Eventually(t, "the only dead letter is the order without an id, so no redrive charges order-7", func() bool {
		return count(t, ch, queue+".dead") == 1
	})

	require.NoError(t, run(t.Context(), queue, topic, []string{"redrive"}))
	require.Zero(t, count(t, ch, queue+".dead"))
}

func TestAProvidersOutageOrQuotaUsesNoAttempts(t *testing.T) {
	for _, refusal := range []error{errProviderDown, errRateLimited} {
		refuse := func(context.Context, string, string) error { return refusal }
		require.True(t, idem.IsTransient(handle(t.Context(), &amqp.Delivery{MessageId: "order-1-paid"}, refuse)), refusal)
	}
}

func TestADeclinedOrderIsNoDeadLetter(t *testing.T) {
	declined := func(context.Context, string, string) error { return errDeclined }
	require.NoError(t, handle(t.Context(), &amqp.Delivery{MessageId: "order-1-paid"}, declined))
}

func TestProbes(t *testing.T) {
	idle := probes(func() idem.Status { return idem.Status{Consuming: true} })
	disconnected := probes(func() idem.Status { return idem.Status{} })
	hung := probes(func() idem.Status { return idem.Status{Consuming: true, OldestRun: time.Hour} })
	require.HTTPSuccess(t, idle.ServeHTTP, http.MethodGet, "/readyz", nil)
	require.HTTPError(t, disconnected.ServeHTTP, http.MethodGet, "/readyz", nil)
	require.HTTPSuccess(t, disconnected.ServeHTTP, http.MethodGet, "/livez", nil)
	require.HTTPError(t, hung.ServeHTTP, http.MethodGet, "/livez", nil)
}

// runThree runs three consumers until done reports true.
func runThree(t *testing.T, consume func(context.Context) error, done func() bool) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	results := make(chan error, 3)
	for range 3 {
		go func() { results <- consume(ctx) }()
	}
	testkit.Eventually(t, "the consumers are done", func() bool { return len(results) > 0 || done() })
	cancel()
	for range 3 {
		require.NoError(t, <-results)
	}
}

func count(t *testing.T, ch *amqp.Channel, queue string) int { return state(t, ch, queue).Messages }

func state(t *testing.T, ch *amqp.Channel, queue string) amqp.Queue {
	q, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
	require.NoError(t, err)
	return q
}
