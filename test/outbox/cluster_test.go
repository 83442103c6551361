//go:build slow && unix

package outbox

import (
	"bytes"
	"context"
	"net"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

const replicationLag = 300 * time.Millisecond

// cluster is a PostgreSQL primary and an asynchronous replica.
type cluster struct {
	t       *testing.T
	primary atomic.Pointer[node]
	replica *node
	wire    *testproxy.Proxy // from the replica to the primary
}

type node struct {
	t     *testing.T
	proxy *testproxy.Proxy // for clients; it keeps its port after a crash
	addr  string
	conn  *pgx.Conn
	crash func()
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t: t}
	c.primary.Store(startNode(t, "primary"))
	return c
}

func urlOf(addr string) string { return "postgres://postgres@" + addr + "/postgres?sslmode=disable" }

func portOf(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	return port
}

func startNode(t *testing.T, role string, args ...string) *node {
	n := &node{t: t, addr: "127.0.0.1:" + testkit.FreePort(t)}
	n.proxy = testproxy.New(t, n.addr)
	dir, err := os.MkdirTemp("", "idem-failover-") // the server's user can't enter a t.TempDir
	require.NoError(t, err)

	var log bytes.Buffer
	cmd := exec.Command("../../scripts/replication", append([]string{role, dir, portOf(n.addr)}, args...)...)
	cmd.Stdout, cmd.Stderr = &log, &log
	require.NoError(t, cmd.Start())
	n.crash = sync.OnceFunc(func() {
		_ = cmd.Process.Signal(syscall.SIGQUIT)
		_ = cmd.Wait()
		n.proxy.Refuse()
		_ = os.RemoveAll(dir)
		if n.conn == nil {
			t.Logf("the %s did not start:\n%s", role, &log)
			return
		}
		_ = n.conn.Close(context.Background())
	})
	t.Cleanup(n.crash)
	testkit.Eventually(t, "the "+role+" is up", func() bool {
		n.conn, err = pgx.Connect(t.Context(), urlOf(n.addr))
		return err == nil
	})
	return n
}

func (n *node) number(query string, args ...any) (value int) {
	require.NoError(n.t, n.conn.QueryRow(n.t.Context(), query, args...).Scan(&value))
	return value
}

// openPool connects to whichever node is the primary, as a virtual address does.
func (c *cluster) openPool(size int32) *pgxpool.Pool {
	config, err := pgxpool.ParseConfig(urlOf(c.primary.Load().proxy.Addr()))
	require.NoError(c.t, err)
	config.MaxConns = size
	config.ConnConfig.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", c.primary.Load().proxy.Addr())
	}
	pool, err := pgxpool.NewWithConfig(c.t.Context(), config)
	require.NoError(c.t, err)
	c.t.Cleanup(pool.Close)
	return pool
}

func (c *cluster) addReplica() {
	c.wire = testproxy.New(c.t, c.primary.Load().addr)
	c.replica = startNode(c.t, "replica", portOf(c.wire.Addr()))
	testkit.Eventually(c.t, "the replica streams", func() bool {
		return c.replica.number("SELECT count(*) FROM pg_stat_wal_receiver WHERE status = 'streaming'") == 1
	})
	c.wire.SetLatency(2 * replicationLag)
}

// crashPrimary loses the commits that are on their way to the replica.
func (c *cluster) crashPrimary() {
	c.wire.Refuse()
	c.primary.Load().crash()
}

func (c *cluster) promoteReplica() {
	c.primary.Store(c.replica) // first, so that clients also meet a read-only server
	require.Equal(c.t, 1, c.replica.number("SELECT pg_promote()::int"))
}
