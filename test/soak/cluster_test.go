//go:build slow && unix

package soak

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

const clusterPatience = 3 * time.Minute

// cluster is three RabbitMQ nodes on free loopback ports, with an epmd of their own.
type cluster struct {
	t     *testing.T
	home  string // of the programs
	epmd  string // the address at which nodes look each other up
	nodes []*node
	dials atomic.Uint32
}

type node struct {
	name, url string
	peerAddr  string // for the other nodes
	env       []string
	log       string
	kill      func()
}

// rabbitMQHome returns the folder of RabbitMQ's programs, or skips the test.
func rabbitMQHome(t *testing.T) string {
	t.Helper()
	home := os.Getenv("IDEM_RABBITMQ4_HOME")
	if home == "" {
		t.Skip("IDEM_RABBITMQ4_HOME is not set; make test-slow sets it")
	}
	return home
}

func startCluster(t *testing.T, home string) *cluster {
	c := newCluster(t, home)
	c.start(c.nodes...)
	return c
}

// newCluster returns a cluster whose nodes haven't started.
func newCluster(t *testing.T, home string) *cluster {
	dir, ports := t.TempDir(), freePorts(t, 7)
	c := &cluster{t: t, home: home, epmd: "127.0.0.1:" + ports[6]}
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(path, []byte(text), 0o400))
		return path
	}
	write(".erlang.cookie", rand.Text())
	env := []string{
		"HOME=" + dir, "LANG=C.UTF-8", "PATH=" + filepath.Join(home, "bin") + ":" + os.Getenv("PATH"),
		"ERL_EPMD_ADDRESS=127.0.0.1", "ERL_EPMD_PORT=" + ports[6],
		"ERL_FLAGS=+sbwt none +sbwtdcpu none +sbwtdio none -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
		"RABBITMQ_MNESIA_BASE=" + dir, "RABBITMQ_LOG_BASE=" + dir,
		"RABBITMQ_ENABLED_PLUGINS_FILE=" + write("plugins", "[]."), "RABBITMQ_CONF_ENV_FILE=" + write("env.conf", ""),
	}
	c.spawn("bin/epmd", env, filepath.Join(dir, "epmd.out"))

	names := []string{"a@localhost", "b@localhost", "c@localhost"}
	config := "log.console = true\ncluster_formation.peer_discovery_backend = classic_config\n"
	for i, name := range names {
		config += fmt.Sprintf("cluster_formation.classic_config.nodes.%d = %s\n", i+1, name)
	}
	for i, name := range names {
		addr := "127.0.0.1:" + ports[i]
		n := &node{name: name, url: "amqp://guest:guest@" + addr + "/", peerAddr: "127.0.0.1:" + ports[3+i], log: filepath.Join(dir, name+".out")}
		n.env = append(slices.Clone(env), "RABBITMQ_NODENAME="+name, "RABBITMQ_DIST_PORT="+ports[3+i],
			"RABBITMQ_CONFIG_FILE="+write(name+".conf", config+"listeners.tcp.local = "+addr+"\n"))
		c.nodes = append(c.nodes, n)
	}
	return c
}

func freePorts(t *testing.T, n int) (ports []string) {
	for range n {
		ports = append(ports, testkit.FreePort(t))
	}
	return ports
}

// spawn starts a program in a process group of its own, which kill ends with SIGKILL.
func (c *cluster) spawn(program string, env []string, logFile string) (kill func()) {
	out, err := os.Create(logFile)
	require.NoError(c.t, err)
	defer out.Close()
	cmd := exec.Command(filepath.Join(c.home, program))
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr = env, filepath.Dir(logFile), out, out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	require.NoError(c.t, cmd.Start())
	kill = sync.OnceFunc(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
	})
	c.t.Cleanup(kill)
	return kill
}

// start returns when the nodes take connections.
func (c *cluster) start(nodes ...*node) {
	for _, n := range nodes {
		n.kill = c.spawn("lib/rabbitmq/sbin/rabbitmq-server", n.env, n.log)
	}
	for _, n := range nodes {
		if !assert.Eventually(c.t, n.isUp, clusterPatience, 200*time.Millisecond) {
			text, _ := os.ReadFile(n.log)
			c.t.Fatalf("%s doesn't start:\n%s", n.name, text)
		}
	}
}

func (n *node) dial() (*amqp.Connection, error) { return amqp.Dial(n.url) }

func (n *node) isUp() bool {
	conn, err := n.dial()
	return err == nil && conn.Close() == nil
}

// dial takes the nodes in turn, like a load balancer without health checks.
func (c *cluster) dial() (*amqp.Connection, error) {
	return amqp.Dial(c.nodes[int(c.dials.Add(1))%len(c.nodes)].url)
}

// leader returns the node that leads a quorum queue, once all three are its members.
func (c *cluster) leader(queue string) (leader *node) {
	port := freePorts(c.t, 1)[0]
	require.EventuallyWithT(c.t, func(t *assert.CollectT) {
		cmd := exec.CommandContext(c.t.Context(), filepath.Join(c.home, "lib/rabbitmq/sbin/rabbitmqctl"),
			"list_queues", "name", "leader", "online", "--formatter", "json")
		cmd.Env = append(slices.Clone(c.nodes[0].env), "RABBITMQ_CTL_DIST_PORT_MIN="+port, "RABBITMQ_CTL_DIST_PORT_MAX="+port)
		out, err := cmd.Output()
		require.NoError(t, err)
		var queues []struct {
			Name, Leader string
			Online       []string
		}
		require.NoError(t, json.Unmarshal(out, &queues), string(out))
		for _, q := range queues {
			i := slices.IndexFunc(c.nodes, func(n *node) bool { return n.name == q.Leader })
			if q.Name == queue && len(q.Online) == len(c.nodes) && i >= 0 {
				leader = c.nodes[i]
			}
		}
		require.NotNil(t, leader, string(out))
	}, clusterPatience, time.Second)
	return leader
}
