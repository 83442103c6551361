package redisstore

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/servers"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// server is a Redis of the test's own, which can be killed and paused.
type server struct {
	port   string
	args   []string
	config string // a file; a sentinel needs one
	cmd    *exec.Cmd
}

func startServer(t testing.TB, args ...string) *server {
	if _, err := exec.LookPath("redis-server"); err != nil {
		servers.Missing(t, "redis-server", "PATH", "PATH", err)
	}
	s := &server{port: servers.FreePort(t), args: args}
	s.start(t)
	t.Cleanup(s.kill)
	return s
}

// startMasterWithoutSync starts a server whose replicas never synchronize, and so keep their data.
func startMasterWithoutSync(t testing.TB) *server {
	return startServer(t, "--rename-command", "PSYNC", "", "--rename-command", "SYNC", "")
}

func (s *server) start(t testing.TB) {
	args := append([]string{"--port", s.port, "--bind", "127.0.0.1", "--save", "", "--dir", t.TempDir(), "--repl-diskless-sync-delay", "0"}, s.args...)
	if s.config != "" {
		args = append([]string{s.config}, args...)
	}
	s.cmd = exec.Command("redis-server", args...)
	require.NoError(t, s.cmd.Start())
	client := redis.NewClient(&redis.Options{Addr: s.addr()})
	defer client.Close()
	require.Eventually(t, func() bool { return client.Ping(context.Background()).Err() == nil }, 20*time.Second, 10*time.Millisecond)
}

func (s *server) addr() string { return "127.0.0.1:" + s.port }

func (s *server) kill() {
	_ = s.cmd.Process.Kill()
	_ = s.cmd.Wait()
}

func (s *server) tell(t testing.TB, command ...any) {
	client := redis.NewClient(&redis.Options{Addr: s.addr()})
	defer client.Close()
	require.NoError(t, client.Do(t.Context(), command...).Err())
}

// startCluster starts three nodes and returns them with a client.
func startCluster(t testing.TB) ([]*server, *redis.ClusterClient) {
	var nodes []*server
	var addrs []string
	for range 3 {
		s := startServer(t, "--cluster-enabled", "yes")
		nodes, addrs = append(nodes, s), append(addrs, s.addr())
	}
	args := append(append([]string{"--cluster", "create"}, addrs...), "--cluster-yes")
	out, err := exec.Command("redis-cli", args...).CombinedOutput()
	require.NoError(t, err, string(out))
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: addrs})
	t.Cleanup(func() { _ = client.Close() })
	for _, node := range nodes {
		direct := node.connect(t, "")
		ready := func() bool { return strings.Contains(direct.ClusterInfo(t.Context()).Val(), "cluster_state:ok") }
		require.Eventually(t, ready, 20*time.Second, 10*time.Millisecond)
	}
	require.NoError(t, client.Set(t.Context(), "ready", 1, time.Minute).Err()) // the client learns the slots
	return nodes, client
}

func TestOnACluster(t *testing.T) {
	_, client := startCluster(t)
	require.NoError(t, New(client).Check(t.Context()))
	idemtest.TestStore(t, func(*testing.T) idemstore.Store { return New(client) })
	testGuard(t, client)
}

func TestANodeThatHangsDoesNotDelayOthers(t *testing.T) {
	nodes, client := startCluster(t)
	require.NoError(t, nodes[0].cmd.Process.Signal(syscall.SIGSTOP))
	s := New(client)
	ctx, cancel := context.WithTimeout(t.Context(), beforeTimeouts)
	defer cancel()
	var working, hanging sync.WaitGroup
	var won atomic.Int64
	for range 300 {
		c, callers := newClaim(), &working
		master, err := client.MasterForKey(t.Context(), key(c.ID))
		require.NoError(t, err)
		if master.Options().Addr == nodes[0].addr() {
			callers = &hanging
		}
		callers.Go(func() {
			if ok, _ := s.Claim(ctx, c, time.Minute); ok {
				won.Add(1)
			}
		})
	}
	working.Wait()
	assert.InDelta(t, 200, won.Load(), 60, "claims on the two nodes that work")
	require.NoError(t, nodes[0].cmd.Process.Signal(syscall.SIGCONT))
	hanging.Wait()
}

func TestEachCallEndsAtItsOwnDeadline(t *testing.T) {
	server := startServer(t)
	client := redis.NewClient(&redis.Options{Addr: server.addr(), ContextTimeoutEnabled: true})
	defer client.Close()
	s := New(client)
	claim := func(timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		_, err := s.Claim(ctx, newClaim(), time.Minute)
		return err
	}
	require.NoError(t, claim(10*time.Second)) // connects
	require.NoError(t, server.cmd.Process.Signal(syscall.SIGSTOP))
	var short, long sync.WaitGroup
	start := time.Now()
	for range 20 {
		short.Go(func() { assert.ErrorIs(t, claim(100*time.Millisecond), context.DeadlineExceeded) })
		long.Go(func() { assert.NoError(t, claim(10*time.Second)) })
	}
	short.Wait()
	require.Less(t, time.Since(start), beforeTimeouts)
	require.NoError(t, server.cmd.Process.Signal(syscall.SIGCONT))
	long.Wait()
}

func TestCheck(t *testing.T) {
	for want, args := range map[string][]string{
		"":                                {"--maxmemory", "100mb", "--maxmemory-policy", "noeviction"},
		"maxmemory-policy is allkeys-lru": {"--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"},
		"of at most 500000 bytes of memory are used": {"--maxmemory", "500000", "--maxmemory-policy", "noeviction"},
	} {
		client := redis.NewClient(&redis.Options{Addr: startServer(t, args...).addr()})
		if err := New(client).Check(t.Context()); want == "" {
			require.NoError(t, err)
		} else {
			require.ErrorContains(t, err, want)
		}
		_ = client.Close()
	}
}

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
	client := redis.NewClient(&redis.Options{Addr: replica.addr()})
	defer client.Close()
	claims := func() int64 { return client.DBSize(t.Context()).Val() }
	require.Eventually(t, func() bool { return claims() > 0 }, 20*time.Second, 10*time.Millisecond)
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
