package redisstore

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/storetest"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/redis/go-redis/v9"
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
	s := &server{port: testkit.FreePort(t), args: args}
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
	s.cmd = exec.Command(testkit.Program(t, "redis-server"), args...)
	require.NoError(t, s.cmd.Start())
	client := newClient(t, &redis.Options{Addr: s.addr(), MaxRetries: -1, DialerRetries: 1, DialerRetryTimeout: time.Millisecond})
	testkit.Eventually(t, "Redis responds", func() bool { return client.Ping(t.Context()).Err() == nil })
}

func (s *server) addr() string { return "127.0.0.1:" + s.port }

func (s *server) kill() {
	_ = s.cmd.Process.Kill()
	_ = s.cmd.Wait()
}

func (s *server) tell(t testing.TB, command ...any) {
	require.NoError(t, s.connect(t, "").Do(t.Context(), command...).Err())
}

// startCluster starts three nodes and returns them with a client. They take seconds to agree.
func startCluster(t testing.TB) ([]*server, *redis.ClusterClient) {
	testkit.Long(t)
	var nodes []*server
	var addrs []string
	for range 3 {
		s := startServer(t, "--cluster-enabled", "yes")
		nodes, addrs = append(nodes, s), append(addrs, s.addr())
	}
	args := append(append([]string{"--cluster", "create"}, addrs...), "--cluster-yes")
	out, err := exec.Command(testkit.Program(t, "redis-cli"), args...).CombinedOutput()
	require.NoError(t, err, string(out))
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: addrs, DialTimeout: testkit.Patience, ReadTimeout: testkit.Patience})
	t.Cleanup(func() { _ = client.Close() })
	for _, node := range nodes {
		direct := node.connect(t, "")
		ready := func() bool { return strings.Contains(direct.ClusterInfo(t.Context()).Val(), "cluster_state:ok") }
		testkit.Eventually(t, "the cluster is ready", ready)
	}
	require.NoError(t, client.Set(t.Context(), "ready", 1, time.Minute).Err()) // the client learns the slots
	return nodes, client
}

// startRing starts two shards and returns them with a client.
func startRing(t testing.TB) ([]*server, *redis.Ring) {
	a, b := startServer(t), startServer(t)
	ring := redis.NewRing(&redis.RingOptions{
		Addrs:     map[string]string{"a": a.addr(), "b": b.addr()},
		NewClient: func(options *redis.Options) *redis.Client { return newClient(t, options) },
	})
	t.Cleanup(func() { _ = ring.Close() })
	return []*server{a, b}, ring
}

func TestOnACluster(t *testing.T) {
	t.Parallel()
	_, client := startCluster(t)
	require.NoError(t, New(client).Check(storetest.Context(t)))
	idemtest.TestStore(t, func(*testing.T) idemstore.Store { return New(client) })
	testGuard(t, client)
}

func TestCheck(t *testing.T) {
	for want, args := range map[string][]string{
		"":                                {"--maxmemory", "100mb", "--maxmemory-policy", "noeviction"},
		"maxmemory-policy is allkeys-lru": {"--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"},
		"of at most 500000 bytes of memory are used": {"--maxmemory", "500000", "--maxmemory-policy", "noeviction"},
	} {
		client := startServer(t, args...).connect(t, "")
		if err := New(client).Check(storetest.Context(t)); want == "" {
			require.NoError(t, err)
		} else {
			require.ErrorContains(t, err, want)
		}
	}
}
