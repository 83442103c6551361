package idemkafka

import (
	"context"
	"fmt"
	"net"
	"runtime"
	"runtime/metrics"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/kafkaserver"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

// backlog is a topic full of records, and the service that drains it.
type backlog struct {
	partitions, keys, records, size int
	workers                         int
	handler                         time.Duration
}

// BenchmarkKafka drains backlogs from one broker of Apache Kafka.
func BenchmarkKafka(b *testing.B) {
	brokers := kafkaserver.Start(b, kafkaserver.Kafka44, 1).Brokers
	for name, l := range map[string]backlog{
		"Small":      {partitions: 3, keys: 10_000, records: 30_000, size: 100, workers: 256, handler: 50 * time.Millisecond},
		"Large":      {partitions: 3, keys: 10_000, records: 20_000, size: 30_000, workers: 256, handler: 50 * time.Millisecond},
		"Partitions": {partitions: 500, keys: 10_000, records: 50_000, size: 100, workers: 64, handler: 5 * time.Millisecond},
	} {
		b.Run(name, func(b *testing.B) {
			topic := l.fill(b, brokers)
			var took time.Duration
			var rounds int
			var peak uint64
			for range testkit.Rounds(b) {
				t, heap := l.drain(b, topic.opts(newGroup()))
				took, rounds, peak = took+t, rounds+1, max(peak, heap)
			}
			rate := float64(rounds*l.records) / took.Seconds()
			b.ReportMetric(rate, "records/s")
			b.ReportMetric(rate*l.handler.Seconds()/float64(l.workers), "of-workers")
			b.ReportMetric(float64(peak)/1e6, "peak-MB")
		})
	}
	b.Run("AgainstLoop", func(b *testing.B) { benchmarkAgainstLoop(b, brokers) })
}

func newGroup() kgo.Opt { return kgo.ConsumerGroup(testkit.Name()) }

// fill writes the records, fewer under -short. Each value begins with its number within its key.
func (l *backlog) fill(b *testing.B, brokers []string) *cluster {
	if testing.Short() {
		l.partitions, l.keys, l.records = min(l.partitions, 10), 100, 300
	}
	topic := newTopics(b, brokers, int32(l.partitions))
	client := topic.client(kgo.DefaultProduceTopic(topic.topic), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MaxBufferedBytes(16<<20))
	for i := range l.records {
		key := i % l.keys
		r := withID(strconv.Itoa(i), noise(l.size))
		r.Key, r.Partition, r.Value[0] = fmt.Append(nil, key), int32(key%l.partitions), byte(i/l.keys)
		client.Produce(b.Context(), r, func(_ *kgo.Record, err error) {
			if err != nil {
				b.Error(err)
			}
		})
	}
	require.NoError(b, client.Flush(b.Context()))
	return topic
}

// drain returns the time from the first record to the last commit, and the most that the heap has held.
// It fails if the records of a key aren't handled in order.
func (l *backlog) drain(b *testing.B, opts []kgo.Opt) (took time.Duration, peak uint64) {
	ctx, stop := context.WithCancel(b.Context())
	defer stop()
	start, next := sync.OnceValue(time.Now), make([]byte, l.keys)
	var handled atomic.Int64
	r := &Receiver{Guard: newGuard(b), Group: ByKey, Handle: func(_ context.Context, d *Delivery) error {
		start()
		time.Sleep(l.handler)
		key, _ := strconv.Atoi(string(d.record.Key))
		if d.record.Value[0] != next[key] {
			b.Errorf("key %d: record %d came in place of %d", key, d.record.Value[0], next[key])
		}
		next[key]++
		if handled.Add(1) == int64(l.records) {
			stop()
		}
		return nil
	}}
	var sampler sync.WaitGroup
	sampler.Go(func() {
		heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
		for runtime.GC(); backoff.Sleep(ctx, 10*time.Millisecond); {
			metrics.Read(heap)
			peak = max(peak, heap[0].Value.Uint64())
		}
	})
	require.NoError(b, Run(ctx, opts, r, l.workers, WithID(HeaderID("id"))))
	took = time.Since(start())
	sampler.Wait()
	return took, peak
}

// benchmarkAgainstLoop drains a backlog in turns with Run and with a plain loop, which polls a
// batch, handles it on 32 goroutines and commits. Handlers do nothing, and a round trip takes 2 ms.
// Only Run keeps the order of keys and has a guard.
func benchmarkAgainstLoop(b *testing.B, brokers []string) {
	l := backlog{partitions: 3, keys: 999, records: 30_000, size: 100, workers: 32}
	topic, proxy := l.fill(b, brokers), testproxy.New(b, brokers[0])
	proxy.SetLatency(2 * time.Millisecond)
	dialer := kgo.Dialer(func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, proxy.Addr())
	})
	var run, loop32, loop500 time.Duration // 500 is the Java client's max.poll.records
	var rounds int
	for range testkit.Rounds(b) {
		took, _ := l.drain(b, topic.opts(newGroup(), dialer))
		run, rounds = run+took, rounds+1
		loop32 += drainWithLoop(b, topic.opts(newGroup(), dialer), 32, l.workers, l.records)
		loop500 += drainWithLoop(b, topic.opts(newGroup(), dialer), 500, l.workers, l.records)
	}
	b.ReportMetric(float64(rounds*l.records)/run.Seconds(), "records/s")
	b.ReportMetric(loop32.Seconds()/run.Seconds(), "times-loop-of-32")
	b.ReportMetric(loop500.Seconds()/run.Seconds(), "times-loop-of-500")
}

func drainWithLoop(b *testing.B, opts []kgo.Opt, batch, workers, backlog int) time.Duration {
	client, err := kgo.NewClient(append(opts, kgo.DisableAutoCommit())...)
	require.NoError(b, err)
	start, work := sync.OnceValue(time.Now), make(chan *kgo.Record)
	defer close(work)
	var pending sync.WaitGroup
	for range workers {
		go func() {
			for range work {
				start()
				pending.Done()
			}
		}()
	}
	for handled := 0; handled < backlog; {
		fetches := client.PollRecords(b.Context(), batch)
		require.NoError(b, fetches.Err())
		pending.Add(fetches.NumRecords())
		fetches.EachRecord(func(r *kgo.Record) { work <- r })
		pending.Wait()
		require.NoError(b, client.CommitUncommittedOffsets(b.Context()))
		handled += fetches.NumRecords()
	}
	client.Close()
	return time.Since(start())
}
