package idemredis

import (
	"context"
	"errors"
	"flag"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

const (
	short = 300 * time.Millisecond // a minIdle that a test can wait for
	roomy = 5 * time.Second        // one for the slow tier, whose extensions are on time
	long  = time.Hour              // one that doesn't pass
)

var errHandler = errors.New("no such order")

// TestMain runs more tests at once than there are processors, since they wait for timers.
func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", "8"); err != nil {
		panic(err)
	}
	m.Run()
}

// byProxy returns the same stream behind a proxy.
func (s *scene) byProxy() (*testproxy.Proxy, *scene) {
	proxy, url := testproxy.ForURL(s, testkit.Redis.URL())
	return proxy, &scene{s.TB, newClient(s, parseURL(s, url)), s.stream}
}

func parseURL(t testing.TB, url string) *redis.Options {
	opts, err := redis.ParseURL(url)
	require.NoError(t, err)
	return opts
}

func newClient(t testing.TB, opts *redis.Options) *redis.Client {
	opts.ReadTimeout = testkit.Patience // after a timeout the client would repeat its writes
	rdb := redis.NewClient(opts)
	t.Cleanup(func() { rdb.Close() })
	return rdb
}

func connect(t testing.TB) *redis.Client {
	t.Helper()
	rdb := newClient(t, parseURL(t, testkit.Redis.URL()))
	testkit.Redis.Require(t, rdb.Ping(t.Context()).Err())
	return rdb
}

// scene is a stream of its own with a group.
type scene struct {
	testing.TB
	rdb    redis.UniversalClient
	stream string
}

func newScene(t testing.TB) *scene { return newSceneOn(t, connect(t)) }

func newSceneOn(t testing.TB, rdb redis.UniversalClient) *scene {
	s := &scene{t, rdb, testkit.Name()}
	require.NoError(t, rdb.XGroupCreateMkStream(t.Context(), s.stream, "billing", "0").Err())
	t.Cleanup(func() { rdb.Del(context.Background(), s.stream, s.dead()) })
	return s
}

func (s *scene) dead() string { return s.stream + ":dead" }

func (s *scene) source(minIdle time.Duration) *source {
	src := newSource(s.rdb, s.stream, "billing", []Option{WithID(Field("order")), WithDeadLetterStream(s.dead())})
	src.logger = slog.New(slog.DiscardHandler)
	src.minIdle, src.tick = minIdle, short/10
	src.open(s.Context(), (&Receiver{Logger: src.logger}).NewLink(src.name()), 4)
	return src
}

func (s *scene) publish(ids ...string) {
	s.Helper()
	for _, id := range ids {
		s.add("order", id, "amount", "7")
	}
}

func (s *scene) add(fields ...string) (entryID string) {
	s.Helper()
	entryID, err := s.rdb.XAdd(s.Context(), &redis.XAddArgs{Stream: s.stream, Values: fields}).Result()
	require.NoError(s, err)
	return entryID
}

// keepUntil moves the deadline.
func (d *Delivery) keepUntil(t time.Time) {
	d.deadline.Start(d.source.extender, t.Add(-d.source.minIdle))
}

// next returns the next delivery, which must be of this message.
func (s *scene) next(src *source, id string) *Delivery {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), testkit.Patience)
	defer cancel()
	d, err := src.next(ctx)
	require.NoError(s, err)
	require.Equal(s, id, d.Header("order"))
	return d
}

// nothing fails if a message comes within d.
func (s *scene) nothing(src *source, within time.Duration) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), within)
	defer cancel()
	d, err := src.next(ctx)
	require.ErrorIs(s, err, context.DeadlineExceeded, "%v came", d)
}

func (s *scene) pending() []redis.XPendingExt {
	s.Helper()
	all, err := s.rdb.XPendingExt(context.Background(), &redis.XPendingExtArgs{
		Stream: s.stream, Group: "billing", Start: "-", End: "+", Count: 10_000,
	}).Result()
	require.NoError(s, err)
	return all
}

// claimElsewhere makes another consumer claim all that is pending, and die at once.
func (s *scene) claimElsewhere() {
	s.Helper()
	for _, p := range s.pending() {
		require.NoError(s, s.rdb.Do(s.Context(), "XCLAIM", s.stream, "billing", "another", 0, p.ID, "IDLE", long.Milliseconds()).Err())
	}
}

// consume runs a Receiver until the test ends, or until stop is called.
func (s *scene) consume(r *Receiver, src *source) (stop func()) {
	result := testkit.Start(s, func(ctx context.Context) error { return src.run(ctx, r, 4) })
	stop = func() { assert.NoError(s, result()) }
	s.Cleanup(stop)
	return stop
}

func newReceiver(t testing.TB, handle func(context.Context, *Delivery) error) *Receiver {
	guard, err := idem.NewGenerational()
	require.NoError(t, err)
	return &Receiver{Guard: guard, Handle: handle, Logger: slog.New(slog.DiscardHandler)}
}

// runs counts the runs of each message.
type runs struct {
	mu sync.Mutex
	of map[string]int
}

func (r *runs) add(d *Delivery) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.of == nil {
		r.of = map[string]int{}
	}
	r.of[d.Header("order")]++
	return r.of[d.Header("order")]
}

func (r *runs) count(id string) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.of[id]
}

// example is the function that has the README's snippet.
type example = func(ctx context.Context, rdb redis.UniversalClient, stream string, notify func(context.Context, *Delivery) error) error

// RunExample runs the README's snippet on a stream that has only its group.
func RunExample(t *testing.T, consume example) {
	t.Run("one server", func(t *testing.T) {
		s := newScene(t)
		s.runExample(consume, s.rdb)
	})
	t.Run("a cluster with the printed permissions", func(t *testing.T) {
		s := newCluster(t)
		s.runExample(consume, s.asPrintedClusterUser())
	})
}

func (s *scene) runExample(consume example, rdb redis.UniversalClient) {
	for range 2 {
		s.add("event_id", "a", "order", "placed")
		s.add("event_id", "a", "idem-id", "b", "order", "billed") // an outbox's event that has inherited a field
	}
	last := s.add("event_id", "c", "order", "rejected")
	var notified testkit.List
	stop := testkit.Start(s, func(ctx context.Context) error {
		return consume(ctx, rdb, s.stream, func(_ context.Context, d *Delivery) error {
			if d.Header("order") == "rejected" {
				return errRejected
			}
			notified.Add(d.Header("order"))
			return nil
		})
	})
	testkit.Eventually(s, "all are acknowledged", func() bool {
		groups, err := s.rdb.XInfoGroups(s.Context(), s.stream).Result()
		return err == nil && groups[0].LastDeliveredID == last && groups[0].Pending == 0
	})
	require.NoError(s, stop())
	assert.ElementsMatch(s, []string{"placed", "billed"}, notified.Items())
	assert.Equal(s, []string{"rejected"}, s.deadLetters())
}
