package idemkafka

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testproxy"
)

// BenchmarkByKey compares ByKey with one record of a partition at a time: 3 partitions, 1,000
// keys, 64 workers and handlers of 5 ms. Both run in turns, so that what else the machine does
// disturbs both. It fails if the records of a key aren't handled in order.
func BenchmarkByKey(b *testing.B) {
	const partitions, keys = 3, 1000
	c := newTCPCluster(b, partitions)
	var records []*kgo.Record
	perKey, serial := 20, 1000
	if testing.Short() {
		perKey, serial = 2, 30
	}
	for i := range perKey * keys {
		key := i % keys
		records = append(records, &kgo.Record{
			Partition: int32(key % partitions), Key: fmt.Append(nil, key), Value: fmt.Append(nil, i/keys),
			Headers: []kgo.RecordHeader{{Key: "id", Value: fmt.Append(nil, i)}},
		})
	}
	require.NoError(b, c.producer.ProduceSync(b.Context(), records...).FirstErr())
	var byKey, byPartition float64
	for round := 0; b.Loop(); round++ {
		byPartition += c.throughput(b, fmt.Sprint("partition", round), nil, serial)
		byKey += c.throughput(b, fmt.Sprint("key", round), ByKey, len(records))
	}
	b.ReportMetric(byKey/float64(b.N), "records/s")
	b.ReportMetric(byKey/byPartition, "times-one-at-a-time")
}

// throughput returns how many records a new group handles in a second, measured over n.
func (c *cluster) throughput(b *testing.B, name string, group func(*Delivery) string, n int) float64 {
	m := c.joinWith([]kgo.Opt{kgo.ConsumerGroup(name)})
	ctx, cancel := context.WithCancel(b.Context())
	var first time.Time
	var handled atomic.Int64
	var last sync.Map // the value of each key's latest record
	r := &Receiver{Guard: newGuard(b), Group: group, Logger: slog.New(slog.DiscardHandler), Handle: func(_ context.Context, d *Delivery) error {
		time.Sleep(5 * time.Millisecond)
		key, value := string(d.record.Key), string(d.record.Value)
		if before, ok := last.Swap(key, value); ok != (value != "0") || ok && fmt.Sprint(before) != previous(value) {
			b.Errorf("key %s: record %s came after %v", key, value, before)
		}
		if handled.Add(1) == int64(n) {
			cancel()
		}
		return nil
	}}
	require.NoError(b, r.Consume(ctx, 64, func(ctx context.Context) (*Delivery, error) {
		d, err := m.Next(ctx)
		if first.IsZero() {
			first = time.Now()
		}
		return d, err
	}))
	took := time.Since(first)
	m.client.Close()
	return float64(handled.Load()) / took.Seconds()
}

func previous(value string) string {
	var n int
	_, _ = fmt.Sscan(value, &n)
	return fmt.Sprint(n - 1)
}

// BenchmarkAgainstLoop drains a backlog in turns with Run and with a plain loop, which polls a
// batch, handles it on 32 goroutines and commits. Handlers do nothing, and a round trip takes 2 ms.
// Each is timed from its first record to its last commit. Only Run keeps the order of keys and has
// a guard.
func BenchmarkAgainstLoop(b *testing.B) {
	const partitions, workers = 3, 32
	backlog := 30_000
	if testing.Short() {
		backlog = 300
	}
	c := newTCPCluster(b, partitions)
	proxies := make(map[string]*testproxy.Proxy)
	for _, address := range c.ListenAddrs() {
		proxies[address] = testproxy.New(b, address)
		proxies[address].SetLatency(2 * time.Millisecond)
	}
	dialer := kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
		return c.dial(ctx, network, proxies[address].Addr())
	})
	records := make([]*kgo.Record, backlog)
	for i := range records {
		records[i] = withID(fmt.Sprint(i), noise(100))
		records[i].Key, records[i].Partition = fmt.Append(nil, i%999), int32(i%partitions)
	}
	require.NoError(b, c.producer.ProduceSync(b.Context(), records...).FirstErr())
	groups := 0
	newGroup := func() []kgo.Opt {
		groups++
		return c.opts(dialer, kgo.ConsumerGroup(fmt.Sprint(group, groups)))
	}
	var run, loop32, loop500 time.Duration // 500 is the Java client's max.poll.records
	for b.Loop() {
		run += drainWithRun(b, newGroup(), newGuard(b), workers, backlog)
		loop32 += drainWithLoop(b, newGroup(), 32, workers, backlog)
		loop500 += drainWithLoop(b, newGroup(), 500, workers, backlog)
	}
	b.ReportMetric(float64(b.N*backlog)/run.Seconds(), "records/s")
	b.ReportMetric(loop32.Seconds()/run.Seconds(), "times-loop-of-32")
	b.ReportMetric(loop500.Seconds()/run.Seconds(), "times-loop-of-500")
}

func drainWithRun(b *testing.B, opts []kgo.Opt, guard idem.IdempotencyGuard, workers, backlog int) time.Duration {
	ctx, stop := context.WithCancel(b.Context())
	defer stop()
	start := sync.OnceValue(time.Now)
	var handled atomic.Int64
	r := &Receiver{Guard: guard, Group: ByKey, Handle: func(context.Context, *Delivery) error {
		start()
		if handled.Add(1) == int64(backlog) {
			stop()
		}
		return nil
	}}
	require.NoError(b, Run(ctx, opts, r, workers, WithID(HeaderID("id"))))
	return time.Since(start())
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
