package idemtest

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem"
)

// consumerCheck is one check of TestConsumer. It starts and stops consumers of its queue, and
// records what they handle and log.
type consumerCheck[D idem.Delivery] struct {
	testing.TB
	consumer Consumer[D]
	patience time.Duration
	watch    time.Duration // for how long the warnings about a fault are counted
	log      logCounter

	mu      sync.Mutex     // protects handled
	handled map[string]int // successful runs, by id
}

func newConsumerCheck[D idem.Delivery](t testing.TB, consumer Consumer[D]) *consumerCheck[D] {
	watch := ifShort(500*time.Millisecond, 3*time.Second)
	return &consumerCheck[D]{TB: t, consumer: consumer, patience: patience, watch: watch, handled: make(map[string]int)}
}

func runConsumerChecks[D idem.Delivery](t *testing.T, newConsumer func(testing.TB) Consumer[D], checks []namedCheck[*consumerCheck[D]]) {
	runInParallel(t, func(t *testing.T) *consumerCheck[D] { return newConsumerCheck(t, newConsumer(t)) }, checks)
}

// workers is the number of workers of each Run.
const workers = 4

func (c *consumerCheck[D]) newGuard() idem.IdempotencyGuard {
	guard, err := idem.NewGenerational()
	if err != nil {
		c.Fatalf("NewGenerational returned %v", err)
	}
	return guard
}

func succeed() error { return nil }

// receiver returns a Receiver without a guard, whose successes and log are recorded.
func (c *consumerCheck[D]) receiver(handle func() error) *idem.Receiver[D] {
	return &idem.Receiver[D]{
		Logger:  slog.New(&c.log),
		Backoff: func(int) time.Duration { return time.Millisecond },
		Handle: func(_ context.Context, d D) error {
			id, err := d.Identity()
			if err != nil {
				return err
			}
			if err := handle(); err != nil {
				return err
			}
			c.mu.Lock()
			defer c.mu.Unlock()
			c.handled[id.ID]++
			return nil
		},
	}
}

func (c *consumerCheck[D]) successes() map[string]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.handled)
}

// process is one call of Consumer.Run.
type process[D idem.Delivery] struct {
	receiver *idem.Receiver[D]
	cancel   context.CancelFunc
	done     chan struct{}
	err      error // Run's, once done is closed
}

func (p *process[D]) consuming() bool { return p.receiver.Status().Consuming }

func (p *process[D]) returned() bool { return isClosed(p.done) }

func (c *consumerCheck[D]) start(r *idem.Receiver[D]) *process[D] {
	return c.startUntil(c.Context(), r)
}

func (c *consumerCheck[D]) startUntil(ctx context.Context, r *idem.Receiver[D]) *process[D] {
	ctx, cancel := context.WithCancel(ctx)
	p := &process[D]{receiver: r, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(p.done)
		p.err = c.consumer.Run(ctx, r, workers)
	}()
	c.Cleanup(func() {
		cancel()
		c.eventually("Run returns after the end of its context", p.returned)
	})
	return p
}

func (c *consumerCheck[D]) stop(p *process[D]) {
	c.Helper()
	p.cancel()
	c.eventually("Run returns after the end of its context", p.returned)
	if p.err != nil {
		c.Fatalf("Run returned %q after a clean stop, want nil", p.err)
	}
}

// roundTrip publishes a message, and waits until p has handled it.
func (c *consumerCheck[D]) roundTrip(p *process[D], id string) {
	c.Helper()
	c.consumer.Publish(c, id)
	c.await(p, "message "+id+" is handled", func() bool { return c.successes()[id] > 0 })
}

// await waits for a condition that p has to bring about before it returns.
func (c *consumerCheck[D]) await(p *process[D], want string, holds func() bool) {
	c.Helper()
	c.eventually(want, func() bool {
		returned := p.returned()
		if holds() {
			return true
		}
		if returned {
			c.Fatalf("Run returned %v; want: %s", p.err, want)
		}
		return false
	})
}

// eventually waits long enough for a message that comes only after the broker's ack deadline.
func (c *consumerCheck[D]) eventually(want string, holds func() bool) {
	c.Helper()
	c.within(2*c.patience, want, holds)
}

func (c *consumerCheck[D]) within(limit time.Duration, want string, holds func() bool) {
	c.Helper()
	start := time.Now()
	for pause := time.Millisecond; !holds(); pause = min(2*pause, short/2) {
		if time.Since(start) > limit {
			c.Fatalf("timed out after %v; want: %s", limit, want)
		}
		time.Sleep(pause)
	}
}

// logCounter is a slog.Handler that counts lines.
type logCounter struct {
	warnings atomic.Int64 // at Warn and above
	errors   atomic.Int64
}

func (l *logCounter) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn
}

func (l *logCounter) Handle(_ context.Context, r slog.Record) error {
	l.warnings.Add(1)
	if r.Level >= slog.LevelError {
		l.errors.Add(1)
	}
	return nil
}

func (l *logCounter) WithAttrs([]slog.Attr) slog.Handler { return l }

func (l *logCounter) WithGroup(string) slog.Handler { return l }
