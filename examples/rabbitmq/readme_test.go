package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"testing"

	"github.com/idem-go/idem/internal/testkit"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	backlog        = 60
	readmeAttempts = 5
)

// troubledProvider refuses the order "poison" and never responds to "slow". After a third of the
// backlog it is down, until some order has met the outage more often than it has attempts.
type troubledProvider struct {
	mu        sync.Mutex
	calls     map[string]int // while it is up
	refusals  map[string]int
	recovered bool
}

func (p *troubledProvider) charge(ctx context.Context, order, _ string) error {
	switch {
	case !p.accept(order):
		return errProviderDown
	case order == "poison":
		return errors.New("the order is malformed")
	case order == "slow":
		<-ctx.Done()
		return ctx.Err()
	}
	return nil
}

// accept counts a call, and reports whether the provider is up. The outage spares "poison", since
// it would stretch the backoffs of its attempts to half a minute.
func (p *troubledProvider) accept(order string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.calls) >= backlog/3 && !p.recovered && order != "poison" {
		p.refusals[order]++
		p.recovered = p.refusals[order] > readmeAttempts
		return false
	}
	p.calls[order]++
	return true
}

func (p *troubledProvider) acceptedCalls() map[string]int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.calls)
}

func TestREADMEsConsumer(t *testing.T) { testREADMEsConsumer(t, "poison") }

func TestREADMEsConsumerOnABadDay(t *testing.T) {
	testkit.Slow(t) // it waits for five timeouts of ten seconds
	testREADMEsConsumer(t, "slow", "poison")
}

// testREADMEsConsumer puts the bad orders before a backlog that meets an outage.
func testREADMEsConsumer(t *testing.T, bad ...string) {
	t.Parallel()
	queue, ch := newQueue(t)
	client := newRedisClient(t)
	want := map[string]int{}
	for _, order := range bad {
		require.NoError(t, ch.PublishWithContext(t.Context(), "", queue, false, false, amqp.Publishing{MessageId: order, Body: []byte(order)}))
		want[order] = readmeAttempts
	}
	require.NoError(t, publish(t.Context(), queue, backlog)) // each order twice
	for n := range backlog {
		want[fmt.Sprintf("order-%d", n)] = 1
	}

	provider := &troubledProvider{calls: map[string]int{}, refusals: map[string]int{}}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	result := make(chan error, 1)
	go func() { result <- consumeAsInREADME(ctx, client, queue, provider.charge) }()
	for attempt := range want["slow"] { // together they may take longer than one wait allows
		testkit.Eventually(t, "another attempt of the slow order", func() bool { return provider.acceptedCalls()["slow"] > attempt })
	}
	testkit.Eventually(t, "each order is charged, or a dead letter", func() bool {
		return len(result) > 0 || count(t, ch, queue+".dead")+len(provider.acceptedCalls()) >= len(bad)+len(want)
	})
	stop()
	require.NoError(t, <-result)

	assert.Equal(t, want, provider.acceptedCalls())
	assert.ElementsMatch(t, bad, takeIDs(t, ch, queue+".dead"))
}

func newRedisClient(t *testing.T) *redis.Client {
	options, err := redis.ParseURL(redisURL)
	require.NoError(t, err)
	options.ContextTimeoutEnabled = true
	client := redis.NewClient(options)
	t.Cleanup(func() { _ = client.Close() })
	testkit.Redis.Require(t, client.Ping(t.Context()).Err())
	return client
}

// takeIDs empties a queue, and returns the ids of its messages.
func takeIDs(t *testing.T, ch *amqp.Channel, queue string) (ids []string) {
	for {
		msg, ok, err := ch.Get(queue, true)
		require.NoError(t, err)
		if !ok {
			return ids
		}
		ids = append(ids, msg.MessageId)
	}
}
