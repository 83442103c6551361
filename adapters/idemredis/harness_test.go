package idemredis

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"log/slog"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/servers"
	"github.com/idem-go/idem/internal/testproxy"
)

const (
	patience = 20 * time.Second
	short    = 300 * time.Millisecond // a minIdle that a test can wait for
	roomy    = 5 * time.Second        // one whose extensions are on time even if the machine stalls
	long     = time.Hour              // one that doesn't pass
)

var errHandler = errors.New("no such order")

// TestMain runs more tests at once than there are processors, since they wait for timers.
func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", "8"); err != nil {
		panic(err)
	}
	m.Run()
}

func serverURL() string { return cmp.Or(os.Getenv("IDEM_REDIS_URL"), "redis://127.0.0.1:6379/0") }

// byProxy returns the same stream behind a proxy.
func (s *scene) byProxy() (*testproxy.Proxy, *scene) {
	proxy, url := testproxy.ForURL(s, serverURL())
	opts, err := redis.ParseURL(url)
	require.NoError(s, err)
	rdb := redis.NewClient(opts)
	s.Cleanup(func() { rdb.Close() })
	return proxy, &scene{s.TB, rdb, s.stream}
}

func connect(t testing.TB) *redis.Client {
	t.Helper()
	opts, err := redis.ParseURL(serverURL())
	require.NoError(t, err)
	rdb := redis.NewClient(opts)
	t.Cleanup(func() { rdb.Close() })
	if err := rdb.Ping(t.Context()).Err(); err != nil {
		servers.Missing(t, "Redis", "IDEM_REDIS_URL", opts.Addr, err)
	}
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
	s := &scene{t, rdb, "idemredis:" + rand.Text()[:12]}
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
	ctx, cancel := context.WithTimeout(s.Context(), patience)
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

func (s *scene) soon(condition func() bool, text string) {
	s.Helper()
	for start := time.Now(); !condition(); time.Sleep(time.Millisecond) {
		if time.Since(start) > patience {
			s.Fatal("it doesn't happen: ", text)
		}
	}
}

// consume runs a Receiver until the test ends, or until stop is called.
func (s *scene) consume(r *Receiver, src *source) (stop func()) {
	s.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- src.run(ctx, r, 4) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			s.Errorf("Consume: %v", err)
		}
	})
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

// RunExample runs the function of the example, with an order that is published twice.
func RunExample(t *testing.T, consume func(context.Context, redis.UniversalClient, string) error) {
	s := newScene(t)
	var last string
	for range 2 {
		last = s.add("event_id", "a", "order", "7")
	}
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- consume(ctx, s.rdb, s.stream) }()
	s.soon(func() bool {
		groups, err := s.rdb.XInfoGroups(t.Context(), s.stream).Result()
		return err == nil && groups[0].LastDeliveredID == last && groups[0].Pending == 0
	}, "both are acknowledged")
	stop()
	require.NoError(t, <-done)
}
