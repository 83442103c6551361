package ownloop

import (
	"context"
	"log"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/redisstore"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

// waitCounter lets a fault last until each worker waits in the guard. A loop that requeues instead
// never waits, so its fault lasts until it has lost a message.
type waitCounter struct {
	idem.IdempotencyGuard
	waits atomic.Int32
}

func (g *waitCounter) Wait(ctx context.Context, id idem.Identity) error {
	g.waits.Add(1)
	return g.IdempotencyGuard.Wait(ctx, id)
}

func (q *queue) awaitWaitsOrLosses(g *waitCounter) {
	testkit.Eventually(q, "waiting workers", func() bool { return g.waits.Load() >= workers || q.deadLetters() > 0 })
}

// hangInHandlers returns a consumer's connection once each worker is in its handler. The handlers fail when ctx ends.
func (q *queue) hangInHandlers(ctx context.Context, guard idem.IdempotencyGuard) *amqp.Connection {
	var running atomic.Int32
	conn := q.consume(deliver, guard, func(context.Context, []byte) error {
		running.Add(1)
		<-ctx.Done()
		return errOutage
	})
	testkit.Eventually(q, "running handlers", func() bool { return running.Load() == workers })
	return conn
}

// sharedGuard returns one replica's guard, and the proxy through which it reaches Redis.
func (q *queue) sharedGuard(opts ...idemstore.Option) (*idemstore.Guard, *testproxy.Proxy) {
	proxy, url := testproxy.ForURL(q, testkit.Redis.URL())
	options, err := redis.ParseURL(url)
	require.NoError(q, err)
	options.ContextTimeoutEnabled, options.MaxRetries = true, -1 // without retries, an outage shows at once
	client := redis.NewClient(options)
	q.Cleanup(func() { _ = client.Close() })
	testkit.Redis.Require(q, client.Ping(q.Context()).Err())
	guard, err := idemstore.NewGuard(redisstore.New(client), q.name, append(opts, idemstore.WithLogger(slog.New(slog.DiscardHandler)))...)
	require.NoError(q, err)
	return guard, proxy
}

func TestDeliverLosesNothing(t *testing.T) {
	t.Run("a reconnect, and then the running handlers fail", func(t *testing.T) {
		t.Parallel()
		q := newQueue(t, defaultLimit, workers)
		guard := &waitCounter{IdempotencyGuard: newGuard(t)}
		hang, fail := context.WithCancel(t.Context())
		defer fail()
		require.NoError(t, q.hangInHandlers(hang, guard).Close())

		q.consume(deliver, guard, q.succeed)
		q.awaitWaitsOrLosses(guard)
		fail()
		q.requireEachHandledOnce()
	})

	t.Run("a replica dies in its handlers", func(t *testing.T) {
		t.Parallel()
		q := newQueue(t, defaultLimit, workers)
		dying, proxy := q.sharedGuard(idemstore.WithLease(time.Second))
		require.NoError(t, q.hangInHandlers(t.Context(), dying).Close())

		survivor, _ := q.sharedGuard()
		guard := &waitCounter{IdempotencyGuard: survivor}
		q.consume(deliver, guard, q.succeed)
		testkit.Eventually(t, "an answer for each message", func() bool {
			return int(guard.waits.Load())+q.deadLetters()+len(q.handled.Items()) >= workers // on a slow machine, a lease may have ended already
		})
		proxy.Refuse() // so the dying replica's claims expire
		q.requireEachHandledOnce()
	})

	t.Run("the store of FailClosed is down", func(t *testing.T) {
		t.Parallel()
		q := newQueue(t, defaultLimit, 50)
		shared, proxy := q.sharedGuard(idemstore.FailClosed())
		proxy.Refuse()
		guard := &waitCounter{IdempotencyGuard: shared}
		q.consume(deliver, guard, q.succeed)
		q.awaitWaitsOrLosses(guard)
		proxy.Restore()
		q.requireEachHandledOnce()
	})
}

// Otherwise each redelivery of a message that hangs would hold another worker.
func TestDeliverStopsWaitingWhenItsContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guard := newGuard(t)
		guard.TryBegin(t.Context(), idem.IDAt("order-1", "orders"))
		ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
		defer cancel()
		start := time.Now()
		require.Equal(t, idem.Requeue, deliverWithBackoff(ctx, guard, "order-1", func() error { return nil }))
		require.Equal(t, 25*time.Second, time.Since(start))
	})
}

// The outage lasts until a message has failed more often than it can be delivered. The limit is low,
// so that the backoff gets there in under a second.
func TestAnOutageOfTheHandlerLosesNothing(t *testing.T) {
	const limit = 2
	for name, start := range map[string]func(*queue, func(context.Context, []byte) error){
		"orderConsumer": func(q *queue, notify func(context.Context, []byte) error) {
			_, ch := q.connect()
			q.startOrderConsumer(q.Context(), ch, notify)
		},
		"deliverWithBackoff": func(q *queue, notify func(context.Context, []byte) error) {
			q.consume(deliverWithBackoff, newGuard(q), notify)
		},
	} {
		t.Run(name, func(t *testing.T) {
			var logged, failures testkit.Log
			defer log.SetOutput(log.Writer()) // which SetDefault changes too
			defer slog.SetDefault(slog.Default())
			slog.SetDefault(logged.Logger())

			q := newQueue(t, limit, 100)
			var over atomic.Bool
			start(q, func(ctx context.Context, order []byte) error {
				if over.Load() {
					return q.succeed(ctx, order)
				}
				line := string(order) + " failed"
				_, _ = failures.Write([]byte(line))
				if len(failures.Lines(line)) > limit+1 {
					over.Store(true)
				}
				return errOutage
			})
			q.requireEachHandledOnce()
			require.Len(t, logged.Lines("id="+q.name, "the provider is down"), len(failures.Lines()))
		})
	}
}

func TestAShutdownWithABacklogLosesNothing(t *testing.T) {
	q := newQueue(t, defaultLimit, 100)
	ctx, shutDown := context.WithCancel(t.Context())
	defer shutDown()
	var running atomic.Int32
	conn, ch := q.connect()
	stopped := q.startOrderConsumer(ctx, ch, func(ctx context.Context, _ []byte) error {
		if running.Add(1) == workers {
			shutDown()
		}
		<-ctx.Done()
		return ctx.Err()
	})
	// The exit is slow: the connection stays open for as long as the workers get deliveries.
	testkit.Eventually(t, "an end of the deliveries", func() bool { return len(stopped) > 0 || q.deadLetters() == len(q.ids) })
	require.Zero(t, q.deadLetters(), "lost messages")
	require.NoError(t, <-stopped)
	require.NoError(t, conn.Close())

	_, ch = q.connect()
	q.startOrderConsumer(t.Context(), ch, q.succeed)
	q.requireEachHandledOnce()
}

// The broker gives the message to another replica, whose guard doesn't know of this one's retries.
func TestOrderConsumerStopsRetryingWhenItsConnectionIsLost(t *testing.T) {
	q := newQueue(t, defaultLimit, 1)
	conn, ch := q.connect()
	stopped := q.startOrderConsumer(t.Context(), ch, func(ctx context.Context, order []byte) error {
		if conn.Close() == nil { // the first call
			return errOutage
		}
		return q.succeed(ctx, order)
	})
	require.Error(t, testkit.Receive(t, "an end of the consumer", stopped), "a lost connection isn't a shutdown")
	require.Empty(t, q.handled.Items())
}

func TestDeliverWithBackoffRequeuesAfter25Seconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		require.Equal(t, idem.Requeue, deliverWithBackoff(t.Context(), newGuard(t), "order-1", func() error { return errOutage }))
		require.Equal(t, 25500*time.Millisecond, time.Since(start))
	})
}

func TestOrderConsumerLimitsTheBackoffAndNotTheHandler(t *testing.T) {
	for name, tt := range map[string]struct {
		takes   time.Duration
		err     error
		calls   int
		lasts   time.Duration
		deleted bool
	}{
		"a slow handler":    {takes: 25 * time.Second, calls: 1, lasts: 25 * time.Second, deleted: true},
		"a long outage":     {err: errOutage, calls: 9, lasts: 25500 * time.Millisecond},
		"a malformed order": {err: errMalformed, calls: 1, deleted: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start, calls := time.Now(), 0
				c := &orderConsumer{guard: newGuard(t), notify: func(ctx context.Context, _ []byte) error {
					calls++
					select {
					case <-time.After(tt.takes):
						return tt.err
					case <-ctx.Done():
						return ctx.Err()
					}
				}}
				var deleted deletes
				require.NoError(t, c.handle(t.Context(), amqp.Delivery{Acknowledger: &deleted, MessageId: "order-1"}))
				require.Equal(t, deletes{tt.deleted}, deleted)
				require.Equal(t, tt.calls, calls)
				require.Equal(t, tt.lasts, time.Since(start))
			})
		})
	}
}
