package kafkaserver

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/idem-go/idem/internal/testkit"
)

const (
	clusterID = "idem-test-cluster-0000"
	// controllerID is the node id of a controller that is no broker.
	controllerID = 100
	// startPatience is long, since a start takes seconds of CPU, which other tests want too.
	startPatience = 5 * testkit.Patience
)

// Cluster is a cluster of a test's own. Its brokers have the node ids 0, 1 and so on, which are also
// their indexes in Addresses. Its methods are for the test's goroutine.
type Cluster struct {
	Addresses
	t     testing.TB
	nodes []*node // the brokers, and then a controller that is no broker
}

// node is a broker, a controller or both.
type node struct {
	id     int
	config string // the path of its properties
	cmd    *exec.Cmd
	log    *testkit.Log  // since its last start
	exited chan struct{} // closed when cmd has ended
}

// Start runs a cluster until the test ends. Each of properties is "name=value", and overrides
// server.properties. One broker is its own controller. Several have a separate one, so that any of
// them may fail.
func Start(t testing.TB, version Version, brokers int, properties ...string) *Cluster {
	t.Helper()
	c := &Cluster{Addresses: Addresses{Version: version}, t: t}
	dir := t.TempDir()
	controller, voter := freeAddress(t), 0
	if brokers > 1 {
		voter = controllerID
	}
	add := func(id int, roles, listeners string) {
		n := &node{id: id, config: filepath.Join(dir, fmt.Sprint(id, ".properties"))}
		lines := slices.Concat([]string{
			commonProperties,
			fmt.Sprint("node.id=", id),
			"process.roles=" + roles,
			"listeners=" + listeners,
			fmt.Sprint("controller.quorum.voters=", voter, "@", controller),
			"log.dirs=" + filepath.Join(dir, fmt.Sprint(id)),
			fmt.Sprint("offsets.topic.replication.factor=", min(brokers, 3)),
			fmt.Sprint("transaction.state.log.replication.factor=", min(brokers, 3)),
			fmt.Sprint("share.coordinator.state.topic.replication.factor=", min(brokers, 3)),
		}, properties)
		if err := os.WriteFile(n.config, []byte(strings.Join(lines, "\n")), 0o600); err != nil {
			t.Fatal(err)
		}
		c.nodes = append(c.nodes, n)
	}
	for id := range brokers {
		c.Brokers, c.SASLBrokers = append(c.Brokers, freeAddress(t)), append(c.SASLBrokers, freeAddress(t))
		listeners := "PLAINTEXT://" + c.Brokers[id] + ",SASL://" + c.SASLBrokers[id]
		if id == voter {
			add(id, "broker,controller", listeners+",CONTROLLER://"+controller)
		} else {
			add(id, "broker", listeners)
		}
	}
	if voter == controllerID {
		add(controllerID, "controller", "CONTROLLER://"+controller)
	}

	for _, n := range slices.Backward(c.nodes) { // the controller first
		c.format(n)
		c.launch(n)
	}
	for _, n := range c.nodes {
		c.await(n)
	}
	return c
}

func freeAddress(t testing.TB) string { return "127.0.0.1:" + testkit.FreePort(t) }

// Stop shuts a broker down in order, so that it hands over its partitions, and waits for its end.
func (c *Cluster) Stop(broker int) { c.end(c.nodes[broker], syscall.SIGTERM) }

// Kill ends a broker at once.
func (c *Cluster) Kill(broker int) { c.end(c.nodes[broker], syscall.SIGKILL) }

// Signal sends a signal to a broker, such as SIGSTOP to freeze it.
func (c *Cluster) Signal(broker int, signal os.Signal) error {
	return c.nodes[broker].cmd.Process.Signal(signal)
}

// Restart starts a stopped or killed broker with its data and addresses, and waits until it serves.
func (c *Cluster) Restart(broker int) {
	c.t.Helper()
	c.launch(c.nodes[broker])
	c.await(c.nodes[broker])
}

func (c *Cluster) format(n *node) {
	c.t.Helper()
	if out, err := c.Version.Java(c.t, "kafka.tools.StorageTool", "format", "-t", clusterID, "-c", n.config).CombinedOutput(); err != nil {
		c.t.Fatalf("formatting Kafka's node %d: %v\n%s", n.id, err, out)
	}
}

func (c *Cluster) launch(n *node) {
	c.t.Helper()
	cmd, log, exited := c.Version.Java(c.t, "kafka.Kafka", n.config), new(testkit.Log), make(chan struct{})
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	go func() {
		_ = cmd.Wait() // it ends by a signal
		close(exited)
	}()
	c.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		<-exited
	})
	n.cmd, n.log, n.exited = cmd, log, exited
}

func (c *Cluster) await(n *node) {
	c.t.Helper()
	deadline := time.After(startPatience)
	for !strings.Contains(n.log.String(), "Kafka Server started") {
		select {
		case <-n.exited:
			c.t.Fatalf("Kafka's node %d has ended as it started:\n%s", n.id, n.log)
		case <-deadline:
			c.t.Fatalf("Kafka's node %d has not started in %v:\n%s", n.id, startPatience, n.log)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func (c *Cluster) end(n *node, signal syscall.Signal) {
	c.t.Helper()
	if err := n.cmd.Process.Signal(signal); err != nil {
		c.t.Fatalf("ending Kafka's node %d: %v\n%s", n.id, err, n.log)
	}
	testkit.Receive(c.t, fmt.Sprintf("Kafka's node %d is to end", n.id), n.exited)
}
