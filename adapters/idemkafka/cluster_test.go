package idemkafka

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testproxy"
)

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "6") // a default: the tests mostly wait, so CPUs don't bound them
	goleak.VerifyTestMain(m)
}

const (
	patience = 30 * time.Second
	group    = "billing"
	topic    = "orders"
	dead     = "orders.dead"
)

var errHandler = errors.New("the bank is closed")

// cluster is a Kafka cluster of three brokers, with a topic and one for dead letters.
type cluster struct {
	*kfake.Cluster
	t        testing.TB
	producer *kgo.Client
}

func newCluster(t testing.TB, partitions int32, opts ...kfake.Opt) *cluster {
	t.Helper()
	fake, err := kfake.NewCluster(append([]kfake.Opt{kfake.NumBrokers(3), kfake.SeedTopics(partitions, topic), kfake.SeedTopics(1, dead),
		kfake.GroupMinSessionTimeout(time.Millisecond)}, opts...)...)
	require.NoError(t, err)
	t.Cleanup(fake.Close)
	c := &cluster{Cluster: fake, t: t}
	c.producer = c.client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DefaultProduceTopic(topic))
	return c
}

func (c *cluster) client(opts ...kgo.Opt) *kgo.Client {
	c.t.Helper()
	client, err := kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(c.ListenAddrs()...),
		kgo.MetadataMinAge(10 * time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 10 * time.Millisecond }),
	}, opts...)...)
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

// eventually fails the test if the condition doesn't become true.
func (c *cluster) eventually(condition func() bool, what string, args ...any) {
	c.t.Helper()
	for start := time.Now(); !condition(); time.Sleep(time.Millisecond) {
		if time.Since(start) > patience {
			require.FailNow(c.t, "too late", append([]any{what}, args...)...)
		}
	}
}

func (c *cluster) waitForCommit(partition int32, offset int64) {
	c.t.Helper()
	c.eventually(func() bool { return c.committed(partition).Offset == offset },
		"partition %d is to be committed at %d", partition, offset)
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
		kgo.ConsumerGroup(group),
		kgo.ConsumeTopics(topic),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.HeartbeatInterval(20 * time.Millisecond),
	}, client, source.Opts())...)
	return &member{source, c}
}

// next returns the next delivery, for tests without a receiver.
func (m *member) next() *Delivery {
	m.c.t.Helper()
	ctx, cancel := context.WithTimeout(m.c.t.Context(), patience)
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
	client := c.client(kgo.ConsumeTopics(dead), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	for len(letters) < n && ctx.Err() == nil {
		letters = append(letters, client.PollFetches(ctx).Records()...)
	}
	require.Len(c.t, letters, n)
	return letters
}

// logged keeps the errors that are logged, with the record that they are about.
type logged struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logged) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *logged) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// warnings returns a logger that also keeps warnings, and all attributes.
func (l *logged) warnings() *slog.Logger {
	return slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func (l *logged) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelError, ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key != slog.MessageKey && a.Key != "record" {
			return slog.Attr{}
		}
		return a
	}}))
}

func (l *logged) errors() []string {
	text := strings.NewReplacer(`msg="`, "", `"`, "").Replace(l.String())
	return strings.FieldsFunc(text, func(r rune) bool { return r == '\n' })
}

// opts returns the client options of the README, and more.
func (c *cluster) opts(more ...kgo.Opt) []kgo.Opt {
	return append([]kgo.Opt{kgo.SeedBrokers(c.ListenAddrs()...), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic)}, more...)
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

// proxies stand in front of the brokers, by their addresses.
type proxies map[string]*testproxy.Proxy

func (c *cluster) proxies() proxies {
	all := make(proxies)
	for _, address := range c.ListenAddrs() {
		all[address] = testproxy.New(c.t, address)
	}
	return all
}

func (p proxies) dialer() kgo.Opt {
	return kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, network, p[address].Addr())
	})
}

func (p proxies) each(f func(*testproxy.Proxy)) {
	for _, proxy := range p {
		f(proxy)
	}
}

func (p proxies) refuse() (restore func()) {
	p.each((*testproxy.Proxy).Refuse)
	return func() { p.each((*testproxy.Proxy).Restore) }
}

// size returns how many offsets the first partition of a topic holds.
func (c *cluster) size(name string) int {
	info := c.PartitionInfo(name, 0)
	return int(info.HighWatermark - info.LogStartOffset)
}
