package main

import (
	"context"
	"net"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/servers"
)

// server is a Redis of the test's own.
type server struct {
	*redis.Client
	process *exec.Cmd
}

func startRedis(t *testing.T, addr string, args ...string) *server {
	_, port, err := net.SplitHostPort(addr)
	require.NoError(t, err)
	args = append([]string{"--port", port, "--bind", "127.0.0.1", "--save", "", "--repl-diskless-sync-delay", "0", "--dir", t.TempDir()}, args...)
	s := &server{redis.NewClient(&redis.Options{Addr: addr}), exec.Command("redis-server", args...)}
	require.NoError(t, s.process.Start())
	t.Cleanup(s.kill)
	require.Eventually(t, func() bool { return s.Ping(context.Background()).Err() == nil }, 20*time.Second, 10*time.Millisecond)
	return s
}

func (s *server) kill() {
	_ = s.process.Process.Kill()
	_ = s.process.Wait()
	_ = s.Close()
}

// startReplica returns a server that has the data of another one.
func startReplica(t *testing.T, addr, of string) *server {
	_, port, _ := net.SplitHostPort(of)
	s := startRedis(t, addr, "--replicaof", "127.0.0.1 "+port)
	require.Eventually(t, func() bool { return s.DBSize(t.Context()).Val() > 0 }, 20*time.Second, 10*time.Millisecond)
	return s
}

func freeAddr(t *testing.T) string { return "127.0.0.1:" + servers.FreePort(t) }

// Three processes charge customers meanwhile, and are at full speed again two seconds after each outage.
func TestNoOrderIsLostWhenRedisFails(t *testing.T) {
	if _, err := exec.LookPath("redis-server"); err != nil {
		requireServers(t, errMissing)
	}
	addr := freeAddr(t)
	s := startRedis(t, addr)
	defer func(url string) { redisURL = url }(redisURL)
	redisURL = "redis://" + addr
	t.Setenv("IDEM_REDIS_URL", redisURL) // for the processes

	results := make(chan *result)
	go func() {
		r, err := sell(t.Context(), "Redis", scenario{orders: 15_000, charging: 20 * time.Millisecond, copyEvery: 20})
		assert.NoError(t, err)
		results <- r
	}()
	const outage = 800 * time.Millisecond
	for _, trouble := range []func(){
		func() { // killed and restarted empty
			s.kill()
			time.Sleep(outage)
			s = startRedis(t, addr)
		},
		func() { // read-only
			s.ReplicaOf(t.Context(), "127.0.0.1", "1")
			time.Sleep(outage)
			s.ReplicaOf(t.Context(), "NO", "ONE")
		},
		func() { // paused
			_ = s.process.Process.Signal(syscall.SIGSTOP)
			time.Sleep(outage)
			_ = s.process.Process.Signal(syscall.SIGCONT)
		},
		func() { // failed over to a replica, whose data moves to the old address
			replica := startReplica(t, freeAddr(t), addr)
			s.kill()
			time.Sleep(outage)
			replica.ReplicaOf(t.Context(), "NO", "ONE")
			s = startReplica(t, addr, replica.Options().Addr)
			s.ReplicaOf(t.Context(), "NO", "ONE")
		},
	} {
		time.Sleep(1500 * time.Millisecond) // the processes work
		trouble()
	}
	r := <-results
	require.NotNil(t, r)
	require.Zero(t, r.never)
	undisturbed := time.Duration(r.orders) * r.charging / (3 * 16)
	require.Less(t, r.took, undisturbed+4*(outage+2*time.Second))
}
