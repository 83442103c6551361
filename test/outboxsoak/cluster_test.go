//go:build slow && unix

package outboxsoak

import (
	"encoding/json"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib" // for testkit
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

// cluster is the replicas and their servers. The test's own connections bypass the proxies.
type cluster struct {
	t        *testing.T
	config   replicaConfig
	pool     *pgxpool.Pool
	outbox   *pgstore.Outbox
	channel  *amqp.Channel
	proxies  [2]*testproxy.Proxy
	replicas [3]process
}

// process is a replica. The test holds its socket, so its URL survives a kill.
type process struct {
	url    string
	socket *os.File
	cmd    *exec.Cmd
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t: t}
	c.config.FreezeFile = filepath.Join(t.TempDir(), "freeze")
	c.setUpPostgres()
	c.setUpRabbitMQ()
	for i := range c.replicas {
		p := &c.replicas[i]
		listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		require.NoError(t, err)
		p.url = "http://" + listener.Addr().String()
		p.socket, err = listener.File()
		require.NoError(t, err)
		require.NoError(t, listener.Close())
		c.start(p)
		t.Cleanup(func() {
			c.kill(p)
			_ = p.socket.Close()
		})
	}
	return c
}

func (c *cluster) setUpPostgres() {
	t, ctx := c.t, c.t.Context()
	name, dsn := testkit.PostgresSchema(t)
	c.config.Name = name
	pool, err := openPool(ctx, dsn)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	store := pgstore.New(pool, pgstore.WithSchema(name))
	c.pool, c.outbox = pool, store.Outbox(name)
	require.NoError(t, store.Migrate(ctx))
	require.NoError(t, c.outbox.Migrate(ctx))
	_, err = pool.Exec(ctx, "CREATE TABLE entries (stage text, number int); CREATE TABLE customers (name text PRIMARY KEY, version int)")
	require.NoError(t, err)
	c.proxies[0], c.config.Postgres = testproxy.ForURL(t, dsn)
}

func (c *cluster) setUpRabbitMQ() {
	t, exchange := c.t, c.config.Name
	url := testkit.RabbitMQ.URL()
	conn, err := amqp.Dial(url)
	testkit.RabbitMQ.Require(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	c.channel, err = conn.Channel()
	require.NoError(t, err)
	require.NoError(t, c.channel.ExchangeDeclare(exchange, amqp.ExchangeTopic, true, true, false, false, nil))
	for name, topic := range map[string]string{"billing": "billing", "ledger": "ledger", "audit": "#"} {
		queue, err := c.channel.QueueDeclare(exchange+"."+name, true, false, false, false, nil)
		require.NoError(t, err)
		t.Cleanup(func() { _, _ = c.channel.QueueDelete(queue.Name, false, false, false) })
		require.NoError(t, c.channel.QueueBind(queue.Name, topic, exchange, false, nil))
	}
	c.proxies[1], c.config.RabbitMQ = testproxy.ForURL(t, url)
}

func (c *cluster) start(p *process) {
	c.config.Batches = !c.config.Batches // so redeliveries move between Inbox and BatchInbox
	config, err := json.Marshal(c.config)
	require.NoError(c.t, err)
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), replicaVariable+"="+string(config))
	cmd.ExtraFiles, cmd.Stderr = []*os.File{p.socket}, os.Stderr
	_, err = cmd.StdinPipe()
	require.NoError(c.t, err)
	require.NoError(c.t, cmd.Start())
	p.cmd = cmd
}

func (c *cluster) kill(p *process) {
	_ = p.cmd.Process.Kill()
	assert.EqualError(c.t, p.cmd.Wait(), "signal: killed", "a replica has ended by itself")
}

// cut ends the connections to a server, and loses the responses to their last requests.
func cut(proxy *testproxy.Proxy) {
	proxy.FreezeResponses()
	time.Sleep(30 * time.Millisecond)
	proxy.Cut()
	proxy.Restore()
}

// freezeRelay freezes the active relay inside Publish, which traffic must make it call, until
// another has taken over.
func (c *cluster) freezeRelay(traffic func()) {
	require.NoError(c.t, os.WriteFile(c.config.FreezeFile, nil, 0o600))
	traffic()
	testkit.Eventually(c.t, "a relay has frozen", func() bool {
		_, err := os.Stat(c.config.FreezeFile)
		return err != nil
	})
	time.Sleep(2 * lease)
	testkit.Eventually(c.t, "another relay holds the lease", func() bool {
		return c.count("SELECT count(*) FROM idem_outbox_leases WHERE expires_at > now()") == 1
	})
	for i := range c.replicas {
		require.NoError(c.t, c.replicas[i].cmd.Process.Signal(syscall.SIGCONT))
	}
}

func (c *cluster) count(query string, args ...any) (n int) {
	require.NoError(c.t, c.pool.QueryRow(c.t.Context(), query, args...).Scan(&n))
	return n
}
