//go:build slow && unix

package main

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

// server is a Redis of the test's own.
type server struct {
	*redis.Client
	process *exec.Cmd
}

func startRedis(t testing.TB, addr string, args ...string) *server {
	_, port, err := net.SplitHostPort(addr)
	require.NoError(t, err)
	args = append([]string{"--port", port, "--bind", "127.0.0.1", "--save", "", "--repl-diskless-sync-delay", "0", "--dir", t.TempDir()}, args...)
	s := &server{redis.NewClient(&redis.Options{Addr: addr}), exec.Command(testkit.Program(t, "redis-server"), args...)}
	require.NoError(t, s.process.Start())
	t.Cleanup(s.kill)
	testkit.Eventually(t, "Redis is up", func() bool { return s.Ping(context.Background()).Err() == nil })
	return s
}

func (s *server) kill() {
	_ = s.process.Process.Kill()
	_ = s.process.Wait()
	_ = s.Close()
}

// startReplica returns a server that has the data of another one.
func startReplica(t testing.TB, addr, of string) *server {
	_, port, _ := net.SplitHostPort(of)
	s := startRedis(t, addr, "--replicaof", "127.0.0.1 "+port)
	testkit.Eventually(t, "the replica has the data", func() bool { return s.DBSize(t.Context()).Val() > 0 })
	return s
}

func freeAddr(t testing.TB) string { return "127.0.0.1:" + testkit.FreePort(t) }

// chargingProcesses returns how many processes have written to the ledgers in dir.
func chargingProcesses(dir string) int {
	pids := make(map[string]bool)
	ledgers, _ := filepath.Glob(filepath.Join(dir, "*"))
	for _, ledger := range ledgers {
		text, _ := os.ReadFile(ledger)
		for line := range strings.Lines(string(text)) {
			if fields := strings.Fields(line); len(fields) == 4 {
				pids[fields[2]] = true
			}
		}
	}
	return len(pids)
}

func TestNoOrderIsLostWhenRedisFails(t *testing.T) {
	r, _ := sellThroughOutages(t)
	require.Zero(t, r.never)
}

// BenchmarkRecovery reports the time that each outage costs beyond its own length. On an idle
// machine that is less than two seconds.
func BenchmarkRecovery(b *testing.B) {
	var lost time.Duration
	for b.Loop() {
		r, outages := sellThroughOutages(b)
		undisturbed := time.Duration(r.orders) * r.charging / (replicas * 16)
		lost += r.took - undisturbed - outages
	}
	b.ReportMetric(lost.Seconds()/float64(4*b.N), "s/outage")
}

// sellThroughOutages lets Redis fail in four ways while three processes charge customers. The
// outages include the time that Redis needs to start again.
func sellThroughOutages(t testing.TB) (r *result, outages time.Duration) {
	addr := freeAddr(t)
	s := startRedis(t, addr)
	defer func(url string) { redisURL = url }(redisURL)
	redisURL = "redis://" + addr
	t.Setenv("IDEM_REDIS_URL", redisURL) // for the processes
	ledgers := t.TempDir()
	t.Setenv("TMPDIR", ledgers)

	var err error
	var selling sync.WaitGroup
	selling.Go(func() {
		r, err = sell(t.Context(), "Redis", scenario{orders: 15_000, charging: 20 * time.Millisecond, copyEvery: 20})
	})
	t.Cleanup(selling.Wait)
	const outage, work = 800 * time.Millisecond, 1500 * time.Millisecond
	nextTrouble := time.Now().Add(work)
	// A process that starts during an outage ends at once.
	testkit.Eventually(t, "all processes charge", func() bool { return chargingProcesses(ledgers) == replicas })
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
		time.Sleep(time.Until(nextTrouble)) // the processes work
		began := time.Now()
		trouble()
		outages += time.Since(began)
		nextTrouble = time.Now().Add(work)
	}
	selling.Wait()
	require.NoError(t, err)
	return r, outages
}
