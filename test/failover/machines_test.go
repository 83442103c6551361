//go:build slow && unix

package failover

import (
	"net/url"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

// takeoverTime is how long neither of twoAddresses works, as during an election.
const takeoverTime = 5 * time.Second

// twoAddresses makes one server look like two machines. The second refuses clients until it takes over, so
// that all connections are on the first.
func twoAddresses(t *testing.T, server string) (first, second string, _ fault) {
	sessions, standby := testproxy.New(t, server), testproxy.New(t, server)
	active := testproxy.New(t, sessions.Addr())
	standby.Refuse()
	return active.Addr(), standby.Addr(), fault{
		silence: active.Freeze,
		awaitRecovery: func() {
			time.Sleep(takeoverTime)
			sessions.Refuse() // a dead machine's transactions and consumers end, and no client hears of it
			standby.Restore()
		},
	}
}

// twoURLs is twoAddresses for a server's URL.
func twoURLs(t *testing.T, server, query string) (urls []string, _ fault) {
	u, err := url.Parse(server)
	require.NoError(t, err)
	first, second, f := twoAddresses(t, u.Host)
	for _, host := range []string{first, second} {
		u.Host, u.RawQuery = host, query
		urls = append(urls, u.String())
	}
	return urls, f
}

// startProcess runs a server, which gets the signal when the test ends.
func startProcess(t *testing.T, end os.Signal, program string, args ...string) *os.Process {
	cmd := exec.Command(program, args...)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Signal(end)
		_ = cmd.Wait()
	})
	return cmd.Process
}

// startPostgres gives a row its own server, since the shared one has too few connections for all pools.
func startPostgres(t *testing.T) (addr string) {
	dir, err := os.MkdirTemp("", "idem-failover-") // the server's user can't enter a t.TempDir
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	port := testkit.FreePort(t)
	addr = "127.0.0.1:" + port
	startProcess(t, syscall.SIGQUIT, "../../scripts/replication", "primary", dir, port)
	testkit.Eventually(t, "PostgreSQL is up", func() bool {
		conn, err := pgx.Connect(t.Context(), postgresURL(addr, ""))
		return err == nil && conn.Close(t.Context()) == nil
	})
	return addr
}

func postgresURL(hosts, settings string) string {
	return strings.TrimSuffix("postgres://postgres@"+hosts+"/postgres?sslmode=disable&"+settings, "&")
}

// startRedisCluster starts three primaries. The first has nearly all slots, and two replicas, so that WithWait
// still finds one after the fault.
func startRedisCluster(t *testing.T) (addrs []string, _ fault) {
	var nodes []*redis.Client
	var processes []*os.Process
	ctx := t.Context()
	for i := range 5 {
		port := testkit.FreePort(t)
		processes = append(processes, startProcess(t, os.Kill, testkit.Program(t, "redis-server"), "--bind", "127.0.0.1", "--port", port,
			"--dir", t.TempDir(), "--cluster-enabled", "yes", "--cluster-allow-replica-migration", "no", "--repl-diskless-sync-delay", "0"))
		addrs = append(addrs, "127.0.0.1:"+port)
		nodes = append(nodes, redis.NewClient(&redis.Options{Addr: addrs[i]}))
		t.Cleanup(func() { _ = nodes[i].Close() })
		testkit.Eventually(t, "Redis is up", func() bool { return nodes[i].Ping(ctx).Err() == nil })
		for _, earlier := range nodes[:i] {
			require.NoError(t, earlier.ClusterMeet(ctx, "127.0.0.1", port).Err())
		}
	}
	for i, slots := range [][2]int{{2, 16383}, {0, 0}, {1, 1}} {
		require.NoError(t, nodes[i].ClusterAddSlotsRange(ctx, slots[0], slots[1]).Err())
	}
	for _, n := range nodes[3:] {
		testkit.Eventually(t, "the replica knows its primary", func() bool { return n.ClusterReplicate(ctx, nodes[0].ClusterMyID(ctx).Val()).Err() == nil })
		testkit.Eventually(t, "the replica is linked", func() bool { return strings.Contains(n.Info(ctx).Val(), "master_link_status:up") })
	}
	awaitReplicas := func(nodes []*redis.Client, replicas int) {
		for _, n := range nodes {
			testkit.Eventually(t, "the nodes agree", func() bool {
				return strings.Count(n.ClusterNodes(ctx).Val(), "slave") == replicas && strings.Contains(n.ClusterInfo(ctx).Val(), "cluster_state:ok")
			})
		}
	}
	awaitReplicas(nodes, 2)
	return addrs, fault{
		silence:       func() { require.NoError(t, processes[0].Signal(syscall.SIGSTOP)) },
		awaitRecovery: func() { awaitReplicas(nodes[1:], 1) },
	}
}
