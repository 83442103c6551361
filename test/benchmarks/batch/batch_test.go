package batch

import (
	"context"
	"errors"
	"log/slog"
	"runtime"
	"runtime/metrics"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

const (
	size        = 100
	concurrency = 4
	backlog     = 20_000
)

type handler = func(context.Context, *idemamqp.Delivery) error

// scaled returns n, or one batch with -short.
func scaled(n int) int {
	if testing.Short() {
		return min(n, size)
	}
	return n
}

// BenchmarkBacklog lets Inbox, BatchInbox and a hand-written loop drain backlogs in turns.
func BenchmarkBacklog(b *testing.B) {
	s := newSystem(b)
	var single, batched, loop, poisoned drained
	for range testkit.Rounds(b) {
		single.add(s.drain(s.inbox(), connections, scaled(backlog/10), 0))
		batched.add(s.drain(s.batchInbox(s.handleBatch), size*concurrency, scaled(backlog), 0))
		loop.add(s.drainByHand(scaled(backlog)))
		poisoned.add(s.drain(s.batchInbox(s.failEveryHundredth), size*concurrency, scaled(backlog/4), scaled(backlog/4)/100))
	}
	b.ReportMetric(single.rate(), "inbox-msgs/s")
	b.ReportMetric(batched.rate(), "batch-msgs/s")
	b.ReportMetric(loop.rate(), "loop-msgs/s")
	b.ReportMetric(poisoned.rate(), "poison-msgs/s")
}

// BenchmarkTenfold compares the live heap under two backlogs.
func BenchmarkTenfold(b *testing.B) {
	s := newSystem(b)
	var plain, tenfold drained
	for range testkit.Rounds(b) {
		plain.add(s.drain(s.batchInbox(s.handleBatch), size*concurrency, scaled(backlog), 0))
		tenfold.add(s.drain(s.batchInbox(s.handleBatch), size*concurrency, scaled(10*backlog), 0))
	}
	b.ReportMetric(tenfold.heap()/plain.heap(), "x-heap")
}

// BenchmarkLone gives one worker a backlog, so each batch has one message.
func BenchmarkLone(b *testing.B) {
	s := newSystem(b)
	n := scaled(backlog) / 100
	var single, batched drained
	for range testkit.Rounds(b) {
		single.add(s.drain(s.inbox(), 1, n, 0))
		batched.add(s.drain(s.batchInbox(s.handleBatch), 1, n, 0))
	}
	b.ReportMetric(batched.rate()/single.rate(), "x-inbox")
}

func (s *system) inbox() handler {
	return idemstore.Inbox(s.store.InTx(pgx.TxOptions{}), "billing", func(ctx context.Context, d *idemamqp.Delivery) error {
		return s.handleBatch(ctx, []*idemamqp.Delivery{d})
	})
}

func (s *system) batchInbox(handle func(context.Context, []*idemamqp.Delivery) error) handler {
	return idemstore.BatchInbox(s.store.InTx(pgx.TxOptions{}), "billing", handle, idem.BatchOptions{Size: size, Concurrency: concurrency})
}

func isPoison(d *idemamqp.Delivery) bool { return strings.HasSuffix(d.Msg().MessageId, "00") }

// failEveryHundredth doesn't say which message has failed, so its batches are split.
func (s *system) failEveryHundredth(ctx context.Context, batch []*idemamqp.Delivery) error {
	if slices.ContainsFunc(batch, isPoison) {
		return errors.New("poison")
	}
	return s.handleBatch(ctx, batch)
}

// drain consumes a backlog of n messages, of which some are poison, with one attempt for each.
func (s *system) drain(handle handler, workers, n, poison int) drained {
	s.fill(n)
	ctx, stop := context.WithCancel(s.b.Context())
	defer stop()
	var (
		run      = drained{messages: n}
		settled  atomic.Int64
		rejected atomic.Int64
	)
	runtime.GC()
	began := time.Now()
	receiver := &idemamqp.Receiver{
		Handle: handle, MaxAttempts: 1, Timeout: 10 * time.Second, Logger: slog.New(slog.DiscardHandler),
		Observe: func(_ context.Context, e idem.Event) {
			switch e.Result {
			case idem.Rejected:
				rejected.Add(1)
			case idem.Handled:
			default:
				return
			}
			if settled.Add(1) == int64(n) {
				run.elapsed = time.Since(began)
				stop()
			}
		},
	}
	var sampling sync.WaitGroup
	sampling.Go(func() { run.heapSum, run.heapCount = sampleHeap(ctx) })
	require.NoError(s.b, idemamqp.Run(ctx, s.dial, s.name, receiver, workers))
	sampling.Wait()
	require.EqualValues(s.b, poison, rejected.Load())
	s.expect(n - poison)
	return run
}

// drainByHand has as many loops as BatchInbox has batches. Each has a channel of its own, commits
// full batches with FirstBatch, and acks them with one call. It doesn't retry or keep order.
func (s *system) drainByHand(n int) drained {
	s.fill(n)
	runtime.GC()
	began := time.Now()
	conn, err := s.dial()
	require.NoError(s.b, err)
	var (
		loops   sync.WaitGroup
		left    atomic.Int64
		elapsed time.Duration
	)
	left.Store(int64(n))
	for _, messages := range s.subscribe(conn) {
		loops.Go(func() {
			for batch := takeBatch(messages); len(batch) > 0; batch = takeBatch(messages) {
				if err := errors.Join(s.commitByHand(batch), batch[len(batch)-1].Ack(true)); err != nil {
					s.b.Error(err)
				}
				if left.Add(-int64(len(batch))) == 0 {
					elapsed = time.Since(began)
					_ = conn.Close()
				}
			}
		})
	}
	loops.Wait()
	s.expect(n)
	return drained{messages: n, elapsed: elapsed}
}

// subscribe returns a consumer for each loop. All exist before one can finish the backlog.
func (s *system) subscribe(conn *amqp.Connection) (consumers []<-chan amqp.Delivery) {
	for range concurrency {
		channel, err := conn.Channel()
		require.NoError(s.b, err)
		require.NoError(s.b, channel.Qos(2*size, 0, false))
		messages, err := channel.Consume(s.name, "", false, false, false, false, nil)
		require.NoError(s.b, err)
		consumers = append(consumers, messages)
	}
	return consumers
}

// takeBatch waits for a message, and then for more until the batch is full or 50 ms are over.
func takeBatch(messages <-chan amqp.Delivery) (batch []amqp.Delivery) {
	var over <-chan time.Time
	for len(batch) < size {
		select {
		case msg, open := <-messages:
			if !open {
				return batch
			}
			if batch = append(batch, msg); over == nil {
				over = time.After(50 * time.Millisecond)
			}
		case <-over:
			return batch
		}
	}
	return batch
}

func (s *system) commitByHand(batch []amqp.Delivery) error {
	ctx := s.b.Context()
	return pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
		identities := make([]idem.Identity, len(batch))
		for i, msg := range batch {
			identities[i] = idem.IDAt(msg.MessageId, s.name)
		}
		first, err := s.store.FirstBatch(ctx, tx, "billing", identities)
		if err != nil {
			return err
		}
		var ids []string
		for i, msg := range batch {
			if first[i] {
				ids = append(ids, msg.MessageId)
			}
		}
		return s.record(ctx, tx, ids)
	})
}

// drained is the measurement of one or more runs.
type drained struct {
	messages           int
	elapsed            time.Duration
	heapSum, heapCount uint64 // samples of the live heap
}

func (d *drained) add(run drained) {
	d.messages += run.messages
	d.elapsed += run.elapsed
	d.heapSum += run.heapSum
	d.heapCount += run.heapCount
}

func (d *drained) rate() float64 { return float64(d.messages) / d.elapsed.Seconds() }
func (d *drained) heap() float64 { return float64(d.heapSum) / float64(d.heapCount) }

// sampleHeap adds up samples of the live heap until ctx ends.
func sampleHeap(ctx context.Context) (sum, count uint64) {
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	for ctx.Err() == nil {
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
		}
		metrics.Read(sample)
		sum, count = sum+sample[0].Value.Uint64(), count+1
	}
	return sum, count
}
