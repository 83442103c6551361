package outbox

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"runtime/metrics"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

const (
	backlog       = 50_000
	oneKeyBacklog = 5000
	keys          = 1000
)

// BenchmarkDrain alternates between the plain backlog and one under a burden.
func BenchmarkDrain(b *testing.B) {
	for _, burden := range []struct {
		name  string
		drain func(*system) drained
	}{
		{"tenfold", func(s *system) drained { return s.drain(10 * scaled(backlog)) }},
		{"parked", func(s *system) drained {
			s.enqueue(scaled(100_000), func(int) idemoutbox.Message {
				return idemoutbox.Message{Topic: strings.Repeat("too long for AMQP ", 15), Key: "parked", Body: body}
			})
			return s.drain(scaled(backlog))
		}},
		{"snapshot", func(s *system) drained {
			defer s.openSnapshot()()
			return s.drain(scaled(backlog))
		}},
	} {
		b.Run(burden.name, func(b *testing.B) {
			s := newSystem(b)
			var plain, burdened drained
			for range testkit.Rounds(b) {
				plain.add(s.drain(scaled(backlog)))
				burdened.add(burden.drain(s))
			}
			b.ReportMetric(plain.rate(), "plain-msgs/s")
			b.ReportMetric(burdened.rate()/plain.rate(), "x-rate")
			b.ReportMetric(plain.heap()/(1<<20), "plain-heap-MiB")
			b.ReportMetric(burdened.heap()/plain.heap(), "x-heap")
		})
	}
}

// drained is the measurement of one or more runs.
type drained struct {
	messages           int
	statements         int64
	elapsed            time.Duration
	heapSum, heapCount uint64 // samples of the live heap
}

func (d *drained) add(run drained) {
	d.messages += run.messages
	d.statements += run.statements
	d.elapsed += run.elapsed
	d.heapSum += run.heapSum
	d.heapCount += run.heapCount
}

func (d *drained) rate() float64 { return float64(d.messages) / d.elapsed.Seconds() }
func (d *drained) heap() float64 { return float64(d.heapSum) / float64(d.heapCount) }

func (d *drained) sampleHeap() {
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample)
	d.heapSum += sample[0].Value.Uint64()
	d.heapCount++
}

func (s *system) enqueue(n int, message func(i int) idemoutbox.Message) {
	ctx := s.b.Context()
	for first := 0; first < n; first += keys {
		msgs := make([]idemoutbox.Message, min(keys, n-first))
		for i := range msgs {
			msgs[i] = message(first + i)
		}
		require.NoError(s.b, pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error { return s.outbox.Enqueue(ctx, tx, msgs...) }))
	}
}

func (s *system) openSnapshot() (end func()) {
	tx, err := s.pool.BeginTx(s.b.Context(), pgx.TxOptions{BeginQuery: "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"})
	require.NoError(s.b, err)
	return func() { require.NoError(s.b, tx.Rollback(s.b.Context())) }
}

// drainOneKey enqueues n messages of one key, and relays them.
func (s *system) drainOneKey(n int) drained {
	s.enqueue(n, func(int) idemoutbox.Message { return idemoutbox.Message{Topic: s.name, Key: "one", Body: body} })
	return s.relay(n)
}

// drainZipf is drain with keys that follow Zipf's law: the first has 18 % of the messages.
func (s *system) drainZipf(n int) drained {
	zipf := rand.NewZipf(rand.New(rand.NewPCG(1, 2)), 1.1, 1, keys-1)
	s.enqueue(n, func(int) idemoutbox.Message {
		return idemoutbox.Message{Topic: s.name, Key: fmt.Sprint(zipf.Uint64()), Body: body}
	})
	return s.relay(n)
}

// drain enqueues n messages, spread over the keys, and relays them.
func (s *system) drain(n int) drained {
	s.enqueue(n, func(i int) idemoutbox.Message {
		return idemoutbox.Message{Topic: s.name, Key: fmt.Sprint(i % keys), Body: body}
	})
	return s.relay(n)
}

// relay measures a relay with the default settings until n messages are confirmed and
// deleted. Then it empties the table and the queue.
func (s *system) relay(n int) (result drained) {
	publisher := idemamqp.NewPublisher(dial, "")
	defer publisher.Close()
	ctx, stop := context.WithTimeout(s.b.Context(), 10*time.Minute)
	defer stop()

	var mu sync.Mutex
	relay := &idemoutbox.Relay{Store: s.relayed, Publisher: publisher, Logger: slog.New(slog.DiscardHandler)}
	relay.Observe = func(_ context.Context, e idemoutbox.Event) {
		if e.Result != idemoutbox.Published {
			return
		}
		mu.Lock()
		defer mu.Unlock()
		if result.messages%keys == 0 {
			result.sampleHeap()
		}
		if result.messages++; result.messages == n {
			stop()
		}
	}
	runtime.GC()
	s.statements.Store(0)
	start := time.Now()
	require.NoError(s.b, relay.Run(ctx))
	result.elapsed, result.statements = time.Since(start), s.statements.Load()

	s.purge(n)
	s.exec("TRUNCATE idem_outbox")
	return result
}
