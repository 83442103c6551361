//go:build unix

package idemamqp

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// BenchmarkRun compares Run, with a guard, a limit of attempts and events, with goroutines that
// range over a channel's deliveries and ack each. Handlers do nothing, and have 50,000 small
// messages, a prefetch of 250 and 8 workers. One iteration is a round of both. Reported are the
// medians of the rounds' ratios: of the throughput, and of this process's CPU time, which other
// programs on the machine disturb less.
//
//	go test -run '^$' -bench Run -benchtime 12x
func BenchmarkRun(b *testing.B) {
	compare(b, benchSetup{queue: newQueue(b, "classic"), dial: dial, messages: 50_000, workers: 8, prefetch: 250})
}

// BenchmarkLatency is BenchmarkRun with 32 workers, the default prefetch, and a proxy that adds
// 2 ms to a round trip.
func BenchmarkLatency(b *testing.B) {
	for _, kind := range kinds {
		b.Run(kind, func(b *testing.B) {
			q := newQueue(b, kind)
			proxy, dial := proxied(b)
			proxy.SetLatency(2 * time.Millisecond)
			compare(b, benchSetup{queue: q, dial: dial, messages: 10_000, workers: 32, prefetch: 32 * prefetchPerWorker})
		})
	}
}

// BenchmarkPoison reports how long it takes to drain 5,000 messages of which every 20th always
// fails, with 16 workers and MaxAttempts 5.
func BenchmarkPoison(b *testing.B) {
	messages, backoff := 5000, (func(int) time.Duration)(nil)
	if testing.Short() {
		messages, backoff = 100, func(int) time.Duration { return time.Millisecond }
	}
	var seconds []float64
	for b.Loop() {
		seconds = append(seconds, drainWithPoison(b, messages, backoff).Seconds())
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median(seconds), "s/backlog")
}

// BenchmarkScan lists 1,000 and 10,000 dead letters of a quorum queue in turns, and reports how much
// longer the second takes. On Linux it also compares the broker's CPU time, if IDEM_AMQP_PID has the
// process id of a broker that does nothing else.
//
//	IDEM_AMQP_PID=$(pgrep beam.smp) go test -run '^$' -bench Scan -benchtime 3x
func BenchmarkScan(b *testing.B) {
	few := testkit.ByTier(20, 1000, 1000)
	var took, cpu [2]float64
	var rounds float64
	for range testkit.Rounds(b) {
		rounds++
		for i, n := range []int{few, 10 * few} {
			q := newDeclaredQueue(b)
			q.send("", q.dead, withIDs(ids(n)...)...)
			began, used := time.Now(), brokerCPU(b)
			listed := q.list()
			took[i] += time.Since(began).Seconds()
			cpu[i] += brokerCPU(b) - used
			require.Len(b, listed, n)
			q.remove(q.dead)
		}
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(took[1]/took[0], "time-ratio")
	if cpu[0] > 0 {
		b.ReportMetric(cpu[1]/cpu[0], "broker-cpu-ratio")
		b.ReportMetric(cpu[1]/rounds, "broker-cpu-s/long-scan")
	}
}

// brokerCPU returns the CPU seconds of the process IDEM_AMQP_PID, or 0 without that variable.
func brokerCPU(b *testing.B) float64 {
	pid := os.Getenv("IDEM_AMQP_PID")
	if pid == "" {
		return 0
	}
	stat, err := os.ReadFile("/proc/" + pid + "/stat")
	require.NoError(b, err)
	var user, system float64 // in hundredths of a second
	_, err = fmt.Sscan(strings.Join(strings.Fields(string(stat))[13:15], " "), &user, &system)
	require.NoError(b, err)
	return (user + system) / 100
}

// BenchmarkPublish compares the Publisher with a loop that writes the same batch to a quorum queue
// and then waits for its confirms.
func BenchmarkPublish(b *testing.B) {
	q := newDeclaredQueue(b)
	p := newTestPublisher(b, dial, "")
	msgs := outboxMessages(q.name, publishBatch)
	var plain []amqp.Publishing
	for _, msg := range msgs {
		plain = append(plain, fromOutbox(msg, "").Publishing)
	}
	var ratios, rates []float64
	for b.Loop() {
		start := time.Now()
		q.send("", q.name, plain...)
		bare := time.Since(start)
		require.NoError(b, errors.Join(p.Publish(b.Context(), msgs)...))
		took := time.Since(start) - bare
		ratios = append(ratios, bare.Seconds()/took.Seconds())
		rates = append(rates, publishBatch/took.Seconds())
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median(ratios), "throughput/bare")
	b.ReportMetric(median(rates), "msgs/s")
}

type benchSetup struct {
	*queue
	dial                        dialer
	messages, workers, prefetch int
}

func compare(b *testing.B, q benchSetup) {
	messages := q.messages
	if testing.Short() {
		messages = 500
	}
	var rates, costs []float64
	for i := range b.N {
		var bare, run meter
		for _, first := range []bool{i%2 == 0, i%2 != 0} {
			q.fill(messages)
			if first {
				bare.measure(messages, q.consumeBare)
			} else {
				run.measure(messages, q.consumeWithRun)
			}
		}
		rates = append(rates, bare.took.Seconds()/run.took.Seconds())
		costs = append(costs, run.cpu.Seconds()/bare.cpu.Seconds())
	}
	b.ReportMetric(0, "ns/op") // it would include the publishing
	b.ReportMetric(median(rates), "throughput/bare")
	b.ReportMetric(median(costs), "cpu/bare")
}

func median(values []float64) float64 {
	slices.Sort(values)
	return values[len(values)/2]
}

func (q *queue) fill(messages int) {
	q.Helper()
	q.abandoned()
	_, err := q.QueuePurge(q.name, false) // the plain loop loses its last acks
	require.NoError(q, err)
	for i := range messages {
		id := fmt.Sprintf("%036d", i)
		last, err := q.PublishWithDeferredConfirm("", q.name, false, false, amqp.Publishing{MessageId: id, Body: []byte("small")})
		require.NoError(q, err)
		if i == messages-1 {
			require.True(q, last.Wait())
		}
	}
}

// consumeBare calls handle for each message until ctx ends.
func (q benchSetup) consumeBare(ctx context.Context, handle func()) {
	conn, err := q.dial()
	require.NoError(q, err)
	defer func() { _ = conn.Close() }()
	ch, err := conn.Channel()
	require.NoError(q, err)
	require.NoError(q, ch.Qos(q.prefetch, 0, false))
	msgs, err := ch.Consume(q.name, "", false, false, false, false, nil)
	require.NoError(q, err)
	for range q.workers {
		go func() {
			for msg := range msgs {
				handle()
				_ = msg.Ack(false)
			}
		}()
	}
	<-ctx.Done()
}

func (q benchSetup) consumeWithRun(ctx context.Context, handle func()) {
	r := newBooks(q, nil).Receiver
	r.MaxAttempts = 5
	r.Handle = func(context.Context, *Delivery) error { handle(); return nil }
	var events atomic.Int64
	r.Observe = func(context.Context, idem.Event) { events.Add(1) }
	require.NoError(q, Run(ctx, q.dial, q.name, r, q.workers, WithPrefetch(q.prefetch)))
}

// meter measures from the first message to the last.
type meter struct{ took, cpu time.Duration }

func (m *meter) measure(messages int, consume func(ctx context.Context, handle func())) {
	ctx, stop := context.WithCancel(context.Background())
	var n atomic.Int64
	var start time.Time
	var used time.Duration
	consume(ctx, func() {
		switch n.Add(1) {
		case 1:
			start, used = time.Now(), cpuTime()
		case int64(messages):
			m.took, m.cpu = time.Since(start), cpuTime()-used
			stop()
		}
	})
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
