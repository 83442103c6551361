package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/eclipse/paho.golang/paho"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

func TestDelivery(t *testing.T) {
	t.Parallel()
	idemtest.TestDelivery(t, func(t testing.TB) idemtest.Broker[*Delivery] {
		b := newBroker(t)
		b.collectDeadLetters(t)
		deliveries := make(chan *Delivery)
		conn, err := connect(t.Context(), b.subscription, 10, deliveries)
		require.NoError(t, err)
		t.Cleanup(func() { conn.disconnect() })
		return idemtest.Broker[*Delivery]{
			Publish:     func(t testing.TB, id string) { b.publish(t, id) },
			Next:        next(deliveries),
			DeadLetters: b.deadIDs,
			TakeBack: func(t testing.TB) {
				conn.disconnect()
				conn, err = connect(t.Context(), b.subscription, 10, deliveries)
				require.NoError(t, err)
			},
		}
	})
}

func TestConsumer(t *testing.T) {
	t.Parallel()
	idemtest.TestConsumer(t, func(t testing.TB) idemtest.Consumer[*Delivery] {
		b := newBroker(t)
		return idemtest.Consumer[*Delivery]{
			Publish: b.publish,
			// With more workers, a stop repeats a message that has overtaken an unfinished one.
			Run: func(ctx context.Context, r *idem.Receiver[*Delivery], _ int) error {
				return Run(ctx, r, 1, b.subscription)
			},
			Disconnect: func(testing.TB) func() {
				b.proxy.Refuse()
				return b.proxy.Restore
			},
		}
	})
}

func TestAcksKeepTheOrderOfArrival(t *testing.T) {
	t.Parallel()
	b := newBroker(t)
	b.publish(t, "a", "b", "c")
	deliveries := make(chan *Delivery)
	conn, err := connect(t.Context(), b.subscription, 10, deliveries)
	require.NoError(t, err)
	first, _, third := <-deliveries, <-deliveries, <-deliveries
	require.NoError(t, third.Ack(t.Context()))
	require.NoError(t, first.Ack(t.Context()))
	conn.disconnect()

	b.publish(t, "d")
	conn, err = connect(t.Context(), b.subscription, 10, deliveries)
	require.NoError(t, err)
	defer conn.disconnect()
	for _, want := range []string{"b", "c", "d"} {
		require.Equal(t, want, (<-deliveries).Header(idProperty))
	}
}

func TestAMessageWithQoS0NeedsNoAck(t *testing.T) {
	t.Parallel()
	b := newBroker(t)
	deliveries := make(chan *Delivery)
	conn, err := connect(t.Context(), b.subscription, 10, deliveries)
	require.NoError(t, err)
	defer conn.disconnect()
	_, err = b.publisher.Publish(t.Context(), &paho.Publish{Topic: "orders"})
	require.NoError(t, err)
	require.NoError(t, (<-deliveries).Ack(t.Context()))
}

func TestACutIsReportedWhileAllWorkersAreBusyAndTheRedeliveryIsSkipped(t *testing.T) {
	t.Parallel()
	b := newBroker(t)
	guard, err := idem.NewGenerational()
	require.NoError(t, err)
	var runs, skipped atomic.Int32
	finish := make(chan struct{})
	receiver := &idem.Receiver[*Delivery]{
		Guard: guard,
		Handle: func(context.Context, *Delivery) error {
			runs.Add(1)
			<-finish
			return nil
		},
		Observe: func(_ context.Context, e idem.Event) {
			if e.Result == idem.Skipped {
				skipped.Add(1)
			}
		},
	}
	b.publish(t, "a", "b", "c")
	start(t, func(ctx context.Context) error { return Run(ctx, receiver, 1, b.subscription) })
	testkit.Eventually(t, "the first run", func() bool { return runs.Load() == 1 && receiver.Status().Consuming })

	b.proxy.Refuse()
	testkit.Eventually(t, "the cut is reported", func() bool { return !receiver.Status().Consuming })
	close(finish)
	b.proxy.Restore()
	testkit.Eventually(t, "all are settled", func() bool { return runs.Load() == 3 && skipped.Load() == 1 && receiver.Status().Consuming })
}

func TestADeadLetterWaitsForASubscriber(t *testing.T) {
	t.Parallel()
	b := newBroker(t)
	var runs atomic.Int32
	receiver := &idem.Receiver[*Delivery]{MaxAttempts: 1, Handle: func(context.Context, *Delivery) error {
		runs.Add(1)
		return errors.New("two\nlines\x00\xff" + strings.Repeat("!", 1<<16))
	}}
	receiver.Logger = slog.New(slog.DiscardHandler) // a line longer than the pipe can swallow another test's result
	b.publish(t, "a")
	start(t, func(ctx context.Context) error { return Run(ctx, receiver, 1, b.subscription) })
	testkit.Eventually(t, "the reject has failed", func() bool {
		return strings.Contains(fmt.Sprint(receiver.Status().LastError), "no session has subscribed")
	})

	b.collectDeadLetters(t)
	letter := b.deadLetters(t, 1)[0]
	require.Equal(t, "body of a", string(letter.Payload))
	require.Equal(t, "orders", letter.Properties.User.Get(topicProperty))
	require.Contains(t, letter.Properties.User.Get(errorProperty), `two\nlines`)
	require.EqualValues(t, 1, runs.Load())
}

func TestMessagesBeyondThePrefetchDontBlockDeadLetters(t *testing.T) {
	t.Parallel()
	b := newBroker(t)
	b.collectDeadLetters(t)
	var ids []string
	for n := range 100 {
		ids = append(ids, fmt.Sprint(n))
	}
	b.publish(t, ids...)
	receiver := &idem.Receiver[*Delivery]{
		MaxAttempts: 1, MaxUnsettled: 4, Logger: slog.New(slog.DiscardHandler),
		Handle: func(context.Context, *Delivery) error { return errors.New("poison") },
	}
	start(t, func(ctx context.Context) error { return Run(ctx, receiver, 4, b.subscription) })
	require.ElementsMatch(t, ids, b.deadIDs(t, len(ids)))
}

func TestConsumeChargesABacklogOnceAndRejectsBadOrders(t *testing.T) {
	t.Parallel()
	b := newBroker(t)
	b.collectDeadLetters(t)
	b.publish(t, "poison", "")
	want := make(map[string]int)
	for n := range 100 {
		id := fmt.Sprint("order-", n)
		b.publish(t, id, id)
		want[id] = 1
	}

	var mu sync.Mutex
	charges := make(map[string]int)
	charge := func(_ context.Context, _, key string) error {
		if key == "poison" {
			return idem.WithOutcome(errors.New("the provider can't read this order"), idem.Reject)
		}
		mu.Lock()
		defer mu.Unlock()
		charges[key]++
		return nil
	}
	start(t, func(ctx context.Context) error { return consume(ctx, b.addr, charge) })
	require.ElementsMatch(t, []string{"poison", ""}, b.deadIDs(t, 2))
	testkit.Eventually(t, "each order is charged once", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return maps.Equal(want, charges)
	})
}

// start runs a consumer until the test ends.
func start(t *testing.T, run func(context.Context) error) {
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, run(t.Context())) })
	t.Cleanup(running.Wait)
}
