//go:build slow && unix

package soak

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/redisstore"
	"github.com/idem-go/idem/internal/testkit"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The leader of a quorum queue is killed again and again, while three consumers that share a guard
// in Redis are replaced one after the other: no confirmed message is lost, and none is handled twice.
func TestSoakRabbitMQCluster(t *testing.T) {
	home := rabbitMQHome(t)
	lasts, err := time.ParseDuration(cmp.Or(os.Getenv("IDEM_SOAK"), "10m"))
	require.NoError(t, err)
	options, err := redis.ParseURL(testkit.Redis.URL())
	require.NoError(t, err)
	client := redis.NewClient(options)
	defer client.Close()
	require.NoError(t, client.Ping(t.Context()).Err())

	end := time.Now().Add(lasts)
	f := &failover{
		cluster: startCluster(t, home), queue: testkit.Name(),
		store: redisstore.New(client), window: lasts + time.Hour, handled: make(map[string]int),
	}
	f.connected(func(conn *amqp.Connection) { require.NoError(t, idemamqp.DeclareQueue(conn, f.queue)) })

	var publisher, consumers sync.WaitGroup
	var sent, restarts, kills int
	consuming, stopConsuming := context.WithCancel(t.Context())
	publishing, stopPublishing := context.WithCancel(t.Context())
	defer func() { stopPublishing(); stopConsuming(); publisher.Wait(); consumers.Wait() }()
	consumers.Go(func() { restarts = f.rollConsumers(consuming) })
	publisher.Go(func() { sent = f.publish(publishing) })
	for {
		f.awaitProgress()
		leader := f.leader(f.queue)
		leader.kill()
		kills++
		killed := time.Now()
		f.awaitProgress()
		t.Logf("%v after the kill of %s, messages flow again", time.Since(killed).Round(time.Second), leader.name)
		// Also the last time: the queue keeps the messages of a consumer that was stopping on that node
		// until the node is back.
		f.start(leader)
		if time.Now().After(end) {
			break
		}
	}
	stopPublishing()
	publisher.Wait()
	if !assert.Eventually(t, func() bool { return f.count() == sent }, clusterPatience, 100*time.Millisecond, "a message is lost") {
		t.Fatalf("%d of %d are handled, %d ready, %d dead letters", f.count(), sent, f.ready(f.queue), f.ready(f.queue+".dead"))
	}
	stopConsuming()
	consumers.Wait()
	f.drain()

	for id, n := range f.handled {
		assert.Equal(t, 1, n, "message %s", id)
	}
	assert.Zero(t, f.ready(f.queue+".dead"), "dead letters")
	t.Logf("%d messages, %d duplicates skipped, %d leaders killed, %d consumers replaced", sent, f.skipped.Load(), kills, restarts)
}

type failover struct {
	*cluster
	queue   string
	store   idemstore.Store
	window  time.Duration
	runs    atomic.Int64
	skipped atomic.Int64

	mu      sync.Mutex // protects handled
	handled map[string]int
}

// publish sends batches until ctx ends, and returns how many distinct messages were confirmed.
func (f *failover) publish(ctx context.Context) (sent int) {
	const batch = 20
	publisher := idemamqp.NewPublisher(f.dial, "")
	defer publisher.Close()
	for ; ctx.Err() == nil; sent += batch {
		var msgs []idemoutbox.Message
		for i := range batch + 1 { // the first one twice
			msgs = append(msgs, idemoutbox.Message{ID: strconv.Itoa(sent + i%batch), Topic: f.queue})
		}
		assert.Eventually(f.t, func() bool {
			msgs = f.publishOnce(publisher, msgs)
			return len(msgs) == 0
		}, clusterPatience, 100*time.Millisecond, "a batch is never confirmed")
		sleep(ctx, 50*time.Millisecond)
	}
	return sent
}

func (f *failover) publishOnce(publisher idemoutbox.Publisher, msgs []idemoutbox.Message) (failed []idemoutbox.Message) {
	ctx, cancel := context.WithTimeout(f.t.Context(), 5*time.Second)
	defer cancel()
	for i, err := range publisher.Publish(ctx, msgs) {
		assert.False(f.t, idemoutbox.IsPermanent(err), err)
		if err != nil {
			failed = append(failed, msgs[i])
		}
	}
	return failed
}

// rollConsumers keeps three consumers running, and replaces the oldest twice a second.
func (f *failover) rollConsumers(ctx context.Context) (restarts int) {
	stops := []func(){f.startConsumer(), f.startConsumer(), f.startConsumer()}
	for ; ctx.Err() == nil; restarts++ {
		sleep(ctx, 500*time.Millisecond)
		stopOldest := stops[0]
		stops = append(stops[1:], f.startConsumer())
		stopOldest()
	}
	for _, stop := range stops {
		stop()
	}
	return restarts
}

func (f *failover) startConsumer() (stop func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	result := make(chan error, 1)
	go func() { result <- f.consume(ctx) }()
	return func() {
		cancel()
		assert.NoError(f.t, <-result)
	}
}

// consume shares only the store with other consumers, as a process would.
func (f *failover) consume(ctx context.Context) error {
	guard, err := idemstore.NewGuard(f.store, f.queue, idemstore.FailClosed(), idemstore.WithWindow(f.window))
	if err != nil {
		return err
	}
	receiver := &idemamqp.Receiver{
		Guard: guard, Handle: f.handle, MaxAttempts: 5, Logger: slog.New(slog.DiscardHandler),
		Observe: func(_ context.Context, e idem.Event) {
			if e.Result == idem.Skipped {
				f.skipped.Add(1)
			}
		},
	}
	err = idemamqp.Run(ctx, f.dial, f.queue, receiver, 8, idemamqp.WithDeclare())
	return errors.Join(err, guard.Close(f.t.Context()))
}

func (f *failover) handle(_ context.Context, d *idemamqp.Delivery) error {
	run := f.runs.Add(1)
	time.Sleep(time.Duration(run%60) * time.Millisecond) // the work
	if run%25 == 0 {
		return idem.Transient(errBroken)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.handled[d.Msg().MessageId]++
	return nil
}

func (f *failover) count() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.handled)
}

// awaitProgress waits for more messages than the consumers can have prefetched.
func (f *failover) awaitProgress() {
	want := f.count() + 400
	require.Eventually(f.t, func() bool { return f.count() >= want }, clusterPatience, 50*time.Millisecond, "the consumers are stuck")
}

// drain gives the duplicates that are left their chance to be handled twice.
func (f *failover) drain() {
	for start := time.Now(); f.ready(f.queue) > 0; {
		require.Less(f.t, time.Since(start), clusterPatience, "the queue never gets empty")
		ctx, cancel := context.WithTimeout(f.t.Context(), time.Second)
		assert.NoError(f.t, f.consume(ctx))
		cancel()
	}
}

func (f *failover) ready(queue string) (messages int) {
	f.connected(func(conn *amqp.Connection) {
		ch, err := conn.Channel()
		require.NoError(f.t, err)
		state, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		require.NoError(f.t, err)
		messages = state.Messages
	})
	return messages
}

func (f *failover) connected(use func(*amqp.Connection)) {
	conn, err := f.dial()
	if err != nil { // one node may be down
		conn, err = f.dial()
	}
	require.NoError(f.t, err)
	defer conn.Close()
	use(conn)
}
