//go:build slow

// Package soak lets consumers run for a long time under everything that goes wrong.
package soak

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"os"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/link"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/stretchr/testify/require"
)

// broker is a queue of the test's own. Its consumer runs until ctx ends, or until there is an
// error; then it is started again.
type broker struct {
	publish func(ctx context.Context, id string) error
	consume func(ctx context.Context, guard idem.IdempotencyGuard, handle func(id string) error) error
}

var brokers = map[string]struct {
	url  string
	open func(t *testing.T, direct, network string) broker
}{
	"RabbitMQ":  {testkit.RabbitMQ.URL(), openRabbitMQ},
	"JetStream": {testkit.NATS.URL(), openJetStream},
	"Redis":     {testkit.Redis.URL(), openRedis},
}

// Publishers send copies, connections are cut, handlers fail and panic, and consumers are
// stopped and started: no message is lost, none is handled again while the guard remembers it,
// and memory and goroutines don't grow.
func TestSoak(t *testing.T) {
	lasts, err := time.ParseDuration(cmp.Or(os.Getenv("IDEM_SOAK"), "10m"))
	require.NoError(t, err)
	slog.SetDefault(slog.New(slog.DiscardHandler)) // the faults are on purpose
	for name, b := range brokers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			network, err := link.New(b.url)
			require.NoError(t, err)
			t.Cleanup(network.Close)
			s := &storm{broker: b.open(t, b.url, network.URL), handled: make(map[string]time.Time)}
			s.guard, err = idem.NewGenerational()
			require.NoError(t, err)
			s.play(t, network, lasts)
		})
	}
}

type storm struct {
	broker
	guard idem.IdempotencyGuard

	mu      sync.Mutex // protects what follows
	handled map[string]time.Time
	again   []string
}

func (s *storm) play(t *testing.T, network *link.Link, lasts time.Duration) {
	ctx, stop := context.WithCancel(t.Context())
	var all sync.WaitGroup
	all.Go(func() { s.consumeAll(ctx) })
	all.Go(func() {
		for ctx.Err() == nil {
			sleep(ctx, rand.N(5*time.Second))
			network.Cut()
		}
	})
	sent := s.send(t, lasts/5)
	before := measure()
	sent += s.send(t, lasts-lasts/5)
	after := measure()
	// The faults go on, and each can delay a message by another 30 seconds.
	require.Eventually(t, func() bool { return s.count() == sent }, 5*time.Minute, 100*time.Millisecond, "a message is lost")
	time.Sleep(10 * time.Second) // for what comes again
	stop()
	all.Wait()

	require.Empty(t, s.again, "none is handled twice")
	require.Less(t, after.heap, 2*before.heap+16<<20)
	require.Less(t, after.goroutines, before.goroutines+500)
	t.Logf("%d messages; heap %d KiB, then %d KiB; goroutines %d, then %d", sent,
		before.heap>>10, after.heap>>10, before.goroutines, after.goroutines)
}

var sequence = struct {
	sync.Mutex
	n int
}{}

func newID() string {
	sequence.Lock()
	defer sequence.Unlock()
	sequence.n++
	return strconv.Itoa(sequence.n)
}

// send publishes some 100 messages a second, every tenth of them twice.
func (s *storm) send(t *testing.T, lasts time.Duration) (sent int) {
	for start := time.Now(); time.Since(start) < lasts; sent++ {
		id := newID()
		require.NoError(t, s.publish(t.Context(), id))
		if sent%10 == 0 {
			require.NoError(t, s.publish(t.Context(), id))
		}
		time.Sleep(10 * time.Millisecond)
	}
	return sent
}

// consumeAll stops the consumer now and then, and starts it again.
func (s *storm) consumeAll(ctx context.Context) {
	for ctx.Err() == nil {
		life, end := context.WithTimeout(ctx, rand.N(30*time.Second))
		_ = s.consume(life, s.guard, s.handle)
		end()
	}
}

var errBroken = errors.New("broken")

func (s *storm) handle(id string) error {
	time.Sleep(rand.N(20 * time.Millisecond))
	switch rand.N(50) {
	case 0, 1:
		return errBroken
	case 2:
		return idem.WithOutcome(errBroken, idem.Requeue)
	case 3:
		panic("broken")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if at, ok := s.handled[id]; ok && time.Since(at) < 150*time.Second { // half the window
		s.again = append(s.again, id)
	}
	s.handled[id] = time.Now()
	return nil
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

func (s *storm) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.handled)
}

type usage struct {
	heap       uint64
	goroutines int
}

func measure() usage {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return usage{heap: m.HeapAlloc, goroutines: runtime.NumGoroutine()}
}
