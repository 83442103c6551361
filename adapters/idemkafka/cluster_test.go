package idemkafka

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter/adaptertest"
	"github.com/idem-go/idem/internal/kafkaserver"
	"github.com/idem-go/idem/internal/testkit"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	group = "billing"
	topic = "orders"
	dead  = "orders.dead"
)

var errHandler = errors.New("the bank is closed")

// simulated tells whether the tests have the build tag synctests. Without it they run on real time.
var simulated bool

// simulate runs a test under testing/synctest, in parallel with others.
func simulate(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	if simulated {
		synctest.Test(t, test)
	} else {
		test(t)
	}
}

func simulateEach[T any](t *testing.T, cases map[string]T, test func(*testing.T, T)) {
	t.Parallel()
	for name, tt := range cases {
		t.Run(name, func(t *testing.T) { simulate(t, func(t *testing.T) { test(t, tt) }) })
	}
}

// simulateSuite is onKafka for a test that calls a suite of idemtest.
func simulateSuite(t *testing.T) {
	t.Parallel()
	if simulated && !kafkaserver.HasShared() {
		adaptertest.Simulate(t)
	}
}

// each is simulateEach on real time, for tests whose clients may read zstd. The finalizer of that
// decoder closes a channel, which is fatal if the channel was made under testing/synctest.
func each[T any](t *testing.T, cases map[string]T, test func(*testing.T, T)) {
	t.Parallel()
	for name, tt := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, tt)
		})
	}
}

// cluster is kfake with three brokers, or Apache Kafka. It has a topic and one for dead letters.
type cluster struct {
	*kfake.Cluster // nil on Apache Kafka

	t        testing.TB
	dial     func(ctx context.Context, network, address string) (net.Conn, error)
	producer *kgo.Client
	brokers  []string
	login    []kgo.Opt

	topic, dead, group string // on kfake, the constants
}

// newCluster returns a cluster on a network in memory, as simulated time needs.
func newCluster(t testing.TB, partitions int32, opts ...kfake.Opt) *cluster {
	t.Helper()
	if simulated { // time stops when the test ends, but a solo client closes in the background
		t.Cleanup(func() { time.Sleep(time.Minute) })
	}
	var network kfake.VirtualNetwork
	port := 0
	listen := func(string, string) (net.Listener, error) {
		port++
		return network.Listen("tcp", fmt.Sprint("localhost:", port))
	}
	return (&cluster{t: t, dial: network.DialContext}).start(partitions, append(opts, kfake.ListenFn(listen)))
}

// newTCPCluster is for tests on real time.
func newTCPCluster(t testing.TB, partitions int32, opts ...kfake.Opt) *cluster {
	t.Helper()
	return (&cluster{t: t, dial: new(net.Dialer).DialContext}).start(partitions, opts)
}

func (c *cluster) start(partitions int32, opts []kfake.Opt) *cluster {
	c.t.Helper()
	var err error
	c.Cluster, err = kfake.NewCluster(append([]kfake.Opt{kfake.NumBrokers(3), kfake.SeedTopics(partitions, topic), kfake.SeedTopics(1, dead),
		kfake.GroupMinSessionTimeout(time.Millisecond)}, opts...)...)
	require.NoError(c.t, err)
	c.t.Cleanup(c.Close)
	c.brokers, c.topic, c.dead, c.group = c.ListenAddrs(), topic, dead, group
	c.producer = c.newProducer()
	return c
}

func (c *cluster) newProducer() *kgo.Client {
	return c.client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DefaultProduceTopic(c.topic))
}

func (c *cluster) client(opts ...kgo.Opt) *kgo.Client {
	c.t.Helper()
	client, err := kgo.NewClient(slices.Concat([]kgo.Opt{
		kgo.SeedBrokers(c.brokers...),
		kgo.Dialer(c.dial),
		kgo.MetadataMinAge(10 * time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 10 * time.Millisecond }),
	}, c.login, opts)...)
	require.NoError(c.t, err)
	c.t.Cleanup(client.CloseAllowingRebalance)
	return client
}

// produce writes records to a partition, with their ids as values too.
func (c *cluster) produce(partition int32, key string, ids ...string) {
	c.t.Helper()
	var records []*kgo.Record
	for _, id := range ids {
		r := &kgo.Record{Partition: partition, Value: []byte(id), Headers: []kgo.RecordHeader{{Key: "id", Value: []byte(id)}}}
		if key != "" {
			r.Key = []byte(key)
		}
		records = append(records, r)
	}
	c.write(records...)
}

func (c *cluster) write(records ...*kgo.Record) {
	c.t.Helper()
	require.NoError(c.t, c.producer.ProduceSync(c.t.Context(), records...).FirstErr())
}

// records returns what a topic holds.
func (c *cluster) records(name string) (records []*kgo.Record) {
	c.t.Helper()
	s, err := takeSnapshot(c.t.Context(), c.producer, name)
	require.NoError(c.t, err)
	defer s.client.Close()
	for r, err := range s.records(c.t.Context(), s.extents...) {
		require.NoError(c.t, err)
		records = append(records, r)
	}
	return records
}

func (c *cluster) values(name string) (values []string) {
	c.t.Helper()
	for _, r := range c.records(name) {
		values = append(values, string(r.Value))
	}
	return values
}

// committed returns the group's commit for a partition; the offset is -1 if there is none.
func (c *cluster) committed(partition int32) kfake.GroupCommit {
	if !c.isFake() {
		return c.fetchCommit(partition)
	}
	if info := c.GroupInfo(group); info != nil {
		if commit, ok := info.Commits[topic][partition]; ok {
			return commit
		}
	}
	return kfake.GroupCommit{Offset: -1}
}

// progress returns what the group's metadata tells.
func (c *cluster) progress(partition int32) (progress, bool) {
	commit := c.committed(partition)
	return parse(commit.Metadata, c.TopicInfo(topic).TopicID, commit.Offset)
}

func (c *cluster) waitForCommit(partition int32, offset int64) {
	c.t.Helper()
	testkit.Eventually(c.t, fmt.Sprintf("partition %d is to be committed at %d", partition, offset), func() bool { return c.committed(partition).Offset == offset })
}

// member is a member of the group.
type member struct {
	*Source
	c *cluster
}

func (c *cluster) join(opts ...Option) *member {
	c.t.Helper()
	return c.joinWith(nil, opts...)
}

func (c *cluster) joinWith(client []kgo.Opt, opts ...Option) *member {
	c.t.Helper()
	source, err := New(HeaderID("id"), append([]Option{WithLogger(slog.New(slog.DiscardHandler)), WithRebalanceWait(time.Second)}, opts...)...)
	require.NoError(c.t, err)
	c.client(slices.Concat([]kgo.Opt{
		kgo.ConsumerGroup(c.group),
		kgo.ConsumeTopics(c.topic),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.HeartbeatInterval(20 * time.Millisecond),
	}, client, source.Opts())...)
	return &member{source, c}
}

// next returns the next delivery, for tests without a receiver.
func (m *member) next() *Delivery {
	m.c.t.Helper()
	ctx, cancel := context.WithTimeout(m.c.t.Context(), testkit.Patience)
	defer cancel()
	d, err := m.Next(ctx)
	require.NoError(m.c.t, err)
	return d
}

func idOf(d *Delivery) string { return d.Header("id") }

// consume runs a receiver until the test is over, or until stop is called.
func (m *member) consume(r *Receiver) (stop func()) {
	m.c.t.Helper()
	r.Logger = slog.New(slog.DiscardHandler)
	if r.Backoff == nil {
		r.Backoff = func(int) time.Duration { return time.Millisecond }
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- r.Consume(ctx, 16, m.Next) }()
	stop = sync.OnceFunc(func() {
		cancel()
		require.NoError(m.c.t, <-done)
	})
	m.c.t.Cleanup(stop)
	return stop
}

func newGuard(t testing.TB) *idem.Generational {
	guard, err := idem.NewGenerational()
	require.NoError(t, err)
	return guard
}

// deadLetters returns n dead letters.
func (c *cluster) deadLetters(n int) (letters []*kgo.Record) {
	c.t.Helper()
	client := c.client(kgo.ConsumeTopics(c.dead), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	ctx, cancel := context.WithTimeout(c.t.Context(), testkit.Patience)
	defer cancel()
	for len(letters) < n && ctx.Err() == nil {
		letters = append(letters, client.PollFetches(ctx).Records()...)
	}
	require.Len(c.t, letters, n)
	return letters
}

// warnings returns a logger that writes warnings and errors to log.
func warnings(log *testkit.Log) *slog.Logger { return log.LoggerAt(slog.LevelWarn) }

// opts returns the client options of the README, and more.
func (c *cluster) opts(more ...kgo.Opt) []kgo.Opt {
	return slices.Concat([]kgo.Opt{kgo.SeedBrokers(c.brokers...), kgo.Dialer(c.dial), kgo.ConsumerGroup(c.group), kgo.ConsumeTopics(c.topic)}, c.login, more)
}

// run calls Run until the test is over, or until stop is called.
func (c *cluster) run(clientOpts []kgo.Opt, r *Receiver, opts ...Option) (stop func()) {
	if r.Logger == nil {
		r.Logger = slog.New(slog.DiscardHandler)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- Run(ctx, clientOpts, r, 16, opts...) }()
	stop = sync.OnceFunc(func() {
		cancel()
		require.NoError(c.t, <-done)
	})
	c.t.Cleanup(stop)
	return stop
}

// wires connect a client with the cluster, and can fail.
type wires struct {
	c       *cluster
	hanging atomic.Bool // requests vanish

	mu      sync.Mutex // protects what follows
	conns   []net.Conn
	refused []string
}

func (w *wires) dialer() kgo.Opt {
	return kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := w.c.dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		if slices.Contains(w.refused, address) {
			_ = conn.Close()
			return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
		}
		w.conns = append(w.conns, conn)
		return wire{conn, &w.hanging}, nil
	})
}

// cut closes all connections, and refuses new ones to these brokers.
func (w *wires) cut(refused ...string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, conn := range w.conns {
		_ = conn.Close()
	}
	w.conns, w.refused = nil, refused
}

func (w *wires) refuse() (restore func()) {
	w.cut(w.c.brokers...)
	return func() { w.cut() }
}

func (w *wires) hang() (restore func()) {
	w.hanging.Store(true)
	return func() {
		w.hanging.Store(false)
		w.cut()
	}
}

type wire struct {
	net.Conn
	hanging *atomic.Bool
}

func (w wire) Write(request []byte) (int, error) {
	if w.hanging.Load() {
		return len(request), nil
	}
	return w.Conn.Write(request)
}

// size returns how many offsets the first partition of a topic holds.
func (c *cluster) size(name string) int {
	if !c.isFake() {
		return c.fetchSize(name)
	}
	info := c.PartitionInfo(name, 0)
	return int(info.HighWatermark - info.LogStartOffset)
}
