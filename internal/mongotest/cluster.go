package mongotest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/idem-go/idem/internal/testkit"
)

// Election timeouts say how long the nodes wait for a lost primary, and how long a primary lasts without them.
const (
	QuickElections = 3 * time.Second
	NoElections    = time.Hour // the primary stays, however busy the machine is
)

// ReplicaSet is the nodes of one replica set.
type ReplicaSet struct {
	Name  string
	Nodes []*Node

	send Command
}

// StartThreeNodes runs a replica set until the test ends.
func StartThreeNodes(t testing.TB, send Command, electionTimeout time.Duration) *ReplicaSet {
	return startSet(t, send, "three", 3, electionTimeout)
}

func startSet(t testing.TB, send Command, name string, size int, electionTimeout time.Duration, args ...string) *ReplicaSet {
	s := &ReplicaSet{Name: name, send: send}
	var members []string
	for i := range size {
		s.Nodes = append(s.Nodes, Start(t, append(args, "--replSet", name)...))
		members = append(members, fmt.Sprintf(`{"_id": %d, "host": %q}`, i, s.Nodes[i].Addr))
	}
	s.Nodes[0].Must(t, send, fmt.Sprintf(`{"replSetInitiate": {"_id": %q, "members": [%s],
		"settings": {"electionTimeoutMillis": %d, "heartbeatIntervalMillis": 250}}}`, name, strings.Join(members, ","), electionTimeout.Milliseconds()))
	testkit.Eventually(t, "the first node is elected", func() bool {
		_, _ = send(t.Context(), s.Nodes[0].URL(), `{"replSetStepUp": 1}`) // it fails until the others can vote
		return s.Nodes[0].IsPrimary(t, send)
	})
	s.Heal(t)
	return s
}

// URL reaches whichever node is the primary. Further options follow after an ampersand.
func (s *ReplicaSet) URL() string {
	return "mongodb://" + s.hosts() + "/?heartbeatFrequencyMS=500&replicaSet=" + s.Name
}

func (s *ReplicaSet) hosts() string {
	var hosts []string
	for _, n := range s.Nodes {
		hosts = append(hosts, n.Addr)
	}
	return strings.Join(hosts, ",")
}

// Primary waits until a node takes writes.
func (s *ReplicaSet) Primary(t testing.TB) *Node {
	var i int
	testkit.Eventually(t, "there is a primary", func() bool {
		i = slices.IndexFunc(s.Nodes, func(n *Node) bool { return n.running() && n.IsPrimary(t, s.send) })
		return i >= 0
	})
	return s.Nodes[i]
}

// Heal restarts the nodes that were killed, and waits until each is the primary or a secondary.
func (s *ReplicaSet) Heal(t testing.TB) {
	for _, n := range s.Nodes {
		if !n.running() {
			n.Restart(t)
		}
		testkit.Eventually(t, "the node has joined", func() bool {
			hello, _ := s.send(t.Context(), n.URL(), `{"hello": 1}`) // a rollback closes connections
			return strings.Contains(hello, `"secondary":true`) || strings.Contains(hello, `"isWritablePrimary":true`)
		})
	}
}

func (n *Node) running() bool {
	select {
	case <-n.exited:
		return false
	default:
		return true
	}
}

// Sharded is a cluster of two shards, which have the names of their replica sets.
type Sharded struct {
	Router       *Node       // mongos
	Large, Small *ReplicaSet // of three nodes with quick elections, and of one

	config *ReplicaSet
}

// StartSharded runs a sharded cluster until the test ends.
func StartSharded(t testing.TB, send Command) *Sharded {
	c := &Sharded{
		config: startSet(t, send, "config", 1, NoElections, "--configsvr"),
		Large:  startSet(t, send, "large", 3, QuickElections, "--shardsvr"),
		Small:  startSet(t, send, "small", 1, NoElections, "--shardsvr"),
	}
	c.Router = c.StartRouter(t)
	for _, shard := range []*ReplicaSet{c.Large, c.Small} {
		c.Router.Must(t, send, fmt.Sprintf(`{"addShard": "%s/%s"}`, shard.Name, shard.hosts()))
	}
	return c
}

// StartRouter runs another mongos until the test ends.
func (c *Sharded) StartRouter(t testing.TB) *Node {
	router := newNode(t, "mongos", "--configdb", c.config.Name+"/"+c.config.hosts())
	t.Cleanup(router.remove)
	router.Restart(t)
	return router
}
