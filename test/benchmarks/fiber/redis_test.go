package fiber

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/idempotency"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
	"github.com/valyala/fasthttp"

	"github.com/idem-go/idem/adapters/idemfiber"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/redisstore"
	"github.com/idem-go/idem/internal/testkit"
)

const (
	clients        = 16
	requestsInTurn = 50 * clients
	keep           = 5 * time.Minute
)

// BenchmarkFiberOnRedis has both apps as replicas run them: behind a socket, with their keys and locks in Redis.
// They take turns to get new keys, and then the same keys again.
func BenchmarkFiberOnRedis(b *testing.B) {
	runner := &idemstore.ClaimFirst{Store: redisstore.New(dialRedis(b))}
	endpoint, err := idemhttp.New(runner, "bench", idemhttp.Policy{
		Scope: func(*http.Request) string { return "all" }, Header: idempotency.ConfigDefault.KeyHeader, Keep: keep,
	})
	require.NoError(b, err)
	storage := redisStorage{client: dialRedis(b)}
	own := serve(b, idempotency.New(idempotency.Config{Storage: storage, Lock: storage, Lifetime: keep}))
	idem := serve(b, idemfiber.Middleware[fiber.Ctx](endpoint))

	firstKey, keys := rand.IntN(1<<30), 0
	for round := range testkit.Rounds(b) {
		for _, kind := range []string{"first", "replay"} {
			for i := range 2 {
				s := []*server{own, idem}[(i+round)%2]
				s.took[kind] += s.turn(b, firstKey+keys)
			}
		}
		keys += requestsInTurn
	}
	require.NoError(b, runner.Close(b.Context()))
	for name, s := range map[string]*server{"own": own, "idem": idem} {
		require.EqualValues(b, keys, s.calls.Load(), "%s must run the handler once for each key", name)
		for kind, took := range s.took {
			b.ReportMetric(float64(keys)/took.Seconds(), name+"-"+kind+"/s")
		}
	}
	b.ReportMetric(0, "ns/op")
}

func dialRedis(b *testing.B) *redis.Client {
	options, err := redis.ParseURL(testkit.Redis.URL())
	require.NoError(b, err)
	options.ContextTimeoutEnabled = true
	client := redis.NewClient(options)
	b.Cleanup(func() { _ = client.Close() })
	testkit.Redis.Require(b, client.Ping(b.Context()).Err())
	return client
}

// server is an app on a socket, with its clients.
type server struct {
	client fasthttp.HostClient
	calls  atomic.Int64
	took   map[string]time.Duration
}

func serve(b *testing.B, middleware fiber.Handler) *server {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(b, err)
	b.Cleanup(func() { _ = listener.Close() })
	s := &server{client: fasthttp.HostClient{Addr: listener.Addr().String()}, took: make(map[string]time.Duration)}
	app := newApp(middleware, func() { s.calls.Add(1) })
	go func() { _ = app.Listener(listener, fiber.ListenConfig{DisableStartupMessage: true}) }()
	return s
}

// turn sends one request for each of the next keys, and returns how long that took.
func (s *server) turn(b *testing.B, firstKey int) time.Duration {
	var running sync.WaitGroup
	var sent atomic.Int32
	began := time.Now()
	for range clients {
		running.Go(func() {
			var request fasthttp.Request
			var response fasthttp.Response
			setPayment(&request, "http://"+s.client.Addr)
			for n := sent.Add(1); n <= requestsInTurn; n = sent.Add(1) {
				request.Header.Set(idempotency.ConfigDefault.KeyHeader, uuid(firstKey+int(n)))
				if err := s.client.Do(&request, &response); err != nil || response.StatusCode() != http.StatusCreated {
					b.Errorf("the response is not 201: %v\n%s", err, &response)
					return
				}
			}
		})
	}
	running.Wait()
	return time.Since(began)
}

// redisStorage is the least that Fiber's middleware needs of Redis: one command for each call.
type redisStorage struct {
	fiber.Storage // the middleware calls none of its other methods
	client        *redis.Client
}

func (s redisStorage) GetWithContext(ctx context.Context, key string) ([]byte, error) {
	value, err := s.client.Get(ctx, key).Bytes()
	if errors.Is(err, redis.Nil) {
		return nil, nil
	}
	return value, err
}

func (s redisStorage) SetWithContext(ctx context.Context, key string, value []byte, ttl time.Duration) error {
	return s.client.Set(ctx, key, value, ttl).Err()
}

// Lock fails instead of waiting, since no two requests have one key at once.
func (s redisStorage) Lock(key string) error {
	return s.client.SetArgs(context.Background(), "lock:"+key, 1, redis.SetArgs{Mode: "NX", TTL: time.Minute}).Err()
}

func (s redisStorage) Unlock(key string) error {
	return s.client.Del(context.Background(), "lock:"+key).Err()
}
