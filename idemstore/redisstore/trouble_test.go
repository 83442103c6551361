//go:build slow && unix

package redisstore

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// During an outage of Redis, and after it, a consumer handles each message once. Two seconds after the
// outage it is fast again, or with FailClosed after a few seconds.
func TestTroubleWithRedis(t *testing.T) {
	for name, trouble := range map[string]func(t *testing.T, s *server, address *atomic.Value, outage func()){
		"killed and restarted empty": func(t *testing.T, s *server, _ *atomic.Value, outage func()) {
			s.kill()
			outage()
			s.start(t)
		},
		"read-only": func(t *testing.T, s *server, _ *atomic.Value, outage func()) {
			s.tell(t, "REPLICAOF", "127.0.0.1", startMasterWithoutSync(t).port)
			outage()
			s.tell(t, "REPLICAOF", "NO", "ONE")
		},
		"paused": func(_ *testing.T, s *server, _ *atomic.Value, outage func()) {
			_ = s.cmd.Process.Signal(syscall.SIGSTOP)
			outage()
			_ = s.cmd.Process.Signal(syscall.SIGCONT)
		},
		"failed over": failOver,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			var address atomic.Value // where the name of the server leads to
			address.Store(s.addr())
			client := redis.NewClient(&redis.Options{ContextTimeoutEnabled: true, Dialer: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return (&net.Dialer{}).DialContext(ctx, "tcp", address.Load().(string))
			}})
			defer client.Close()
			open := consume(t, New(client), "open")
			closed := consume(t, New(client), "closed", idemstore.FailClosed(), idemstore.WithLease(2*time.Second))

			before := handledIn(time.Second, open, closed)
			trouble(t, s, &address, func() {
				during := handledIn(3*time.Second, open, closed)
				assert.Greater(t, during[0], before[0], "without FailClosed it goes on")
			})
			letRun(2 * time.Second) // as long as it may take
			assert.Greater(t, handledIn(time.Second, open)[0], before[0]/2)
			letRun(time.Second) // FailClosed may take longer
			assert.Greater(t, handledIn(time.Second, closed)[0], before[1]/2)
			open.stop()
			closed.stop()
		})
	}
}

func failOver(t *testing.T, s *server, address *atomic.Value, outage func()) {
	replica := startServer(t, "--replicaof", "127.0.0.1", s.port)
	client := replica.connect(t, "")
	claims := func() int64 { return client.DBSize(t.Context()).Val() }
	testkit.Eventually(t, "the replica has claims", func() bool { return claims() > 0 })
	s.kill()
	outage()
	replica.tell(t, "REPLICAOF", "NO", "ONE")
	require.Positive(t, claims())
	address.Store(replica.addr())
}

// consumer handles messages as fast as it can, each of which comes twice.
type consumer struct {
	handled atomic.Int64
	stop    func()
}

// letRun sleeps for d in steps, so that it doesn't count the time in which the process stands still.
func letRun(d time.Duration) {
	const step = 50 * time.Millisecond
	for range d / step {
		time.Sleep(step)
	}
}

// handledIn returns how many messages each consumer handles in that time.
func handledIn(d time.Duration, consumers ...*consumer) []int64 {
	counts := make([]int64, len(consumers))
	for i, c := range consumers {
		counts[i] = -c.handled.Load()
	}
	letRun(d)
	for i, c := range consumers {
		counts[i] += c.handled.Load()
	}
	return counts
}

func consume(t *testing.T, s *Store, name string, opts ...idemstore.Option) *consumer {
	guard, err := idemstore.NewGuard(s, name, opts...)
	require.NoError(t, err)
	c := &consumer{}
	ctx, cancel := context.WithCancel(t.Context())
	var workers sync.WaitGroup
	for worker := range 8 {
		workers.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				c.handleTwice(t, guard, idem.ID(fmt.Sprint(worker, " ", n)))
			}
		})
	}
	c.stop = func() {
		cancel()
		workers.Wait()
		closing, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		require.NoError(t, guard.Close(closing), "the store has all completions")
	}
	return c
}

func (c *consumer) handleTwice(t *testing.T, guard idem.IdempotencyGuard, id idem.Identity) {
	runs := 0
	for range 2 {
		_, err := idem.Do(context.Background(), guard, id, func(context.Context) error {
			runs++
			time.Sleep(20 * time.Millisecond) // what a handler takes
			return nil
		})
		assert.NoError(t, err)
	}
	assert.Equal(t, 1, runs, "%v", id)
	c.handled.Add(1)
}
