//go:build slow && unix

package soak

import (
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A node is cut off from the other two, but not from its clients. Events and dead letters move to
// another node, and dead letters never look absent.
func TestSoakRabbitMQPartition(t *testing.T) {
	home := rabbitMQHome(t)
	c := newCluster(t, home)
	links := c.linkByProxies()
	c.start(c.nodes...)
	healthy, lonely := c.nodes[0], c.nodes[2]
	conn, err := healthy.dial()
	require.NoError(t, err)
	defer conn.Close()
	r := restricted{T: t, node: healthy}
	r.channel, err = conn.Channel()
	require.NoError(t, err)
	for _, queue := range []string{"events", "orders"} {
		require.NoError(t, idemamqp.DeclareQueue(conn, queue))
	}
	require.Same(t, healthy, c.leader("orders.dead"))
	r.fill("events.dead", 30)

	publisher := idemamqp.NewPublisher(dialInTurn(lonely, healthy), "")
	defer publisher.Close()
	require.NoError(t, publishLikeARelay(t, publisher, "events"))
	receiver := &idemamqp.Receiver{Logger: slog.New(slog.DiscardHandler), Handle: func(context.Context, *idemamqp.Delivery) error {
		return idem.WithOutcome(errPoison, idem.Reject)
	}}
	testkit.Start(t, func(ctx context.Context) error { // the second connection is for dead letters
		return idemamqp.Run(ctx, dialInTurn(healthy, lonely, healthy), "orders", receiver, 2, idemamqp.WithDeclare())
	})
	r.fill("orders", 1)
	testkit.Eventually(t, "a dead letter", func() bool { return r.count("orders.dead") == 1 })

	for _, link := range links[lonely] {
		link.Freeze()
	}
	cut := time.Now()
	r.fill("orders", 1)
	var checks sync.WaitGroup
	for what, flows := range map[string]func() bool{
		"events":       func() bool { return publishLikeARelay(t, publisher, "events") == nil },
		"dead letters": func() bool { return r.count("orders.dead") == 2 },
	} {
		checks.Go(func() {
			if assert.Eventually(t, flows, clusterPatience, 200*time.Millisecond, what) {
				t.Logf("%v after the partition, %s flow again", time.Since(cut).Round(time.Second), what)
			}
		})
	}
	checks.Go(func() { checkStalledConnectionsClose(t, lonely) })
	for time.Since(cut) < 90*time.Second { // the node responds differently once it has given up on its peers
		checkDeadLettersFail(t, idemamqp.NewDeadLetters(lonely.dial, "events.dead", "events", idemamqp.AssumeNoDeliveryLimit()))
	}
	checks.Wait()

	moved, err := idemamqp.Redrive(t.Context(), healthy.dial, "events.dead", "events")
	require.NoError(t, err)
	assert.Equal(t, 30, moved)
}

func checkDeadLettersFail(t *testing.T, dead idemdlq.Queue) {
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
	defer cancel()
	var calls sync.WaitGroup
	calls.Go(func() {
		_, err := dead.Redrive(ctx, idemdlq.Filter{}, nil)
		assert.Error(t, err, "Redrive")
	})
	var last error
	for _, err := range dead.List(ctx, idemdlq.Filter{}) {
		last = err
	}
	assert.Error(t, last, "List")
	calls.Wait()
	<-ctx.Done() // paces the rounds
}

// checkStalledConnectionsClose runs a publisher that finds no other node.
func checkStalledConnectionsClose(t *testing.T, n *node) {
	const calls = 5
	conns := make(chan *amqp.Connection, calls)
	publisher := idemamqp.NewPublisher(func() (*amqp.Connection, error) {
		conn, err := n.dial()
		if err == nil {
			conns <- conn
		}
		return conn, err
	}, "")
	defer publisher.Close()
	for range calls {
		assert.Error(t, publishLikeARelay(t, publisher, "events"))
	}
	for len(conns) > 1 {
		assert.Eventually(t, (<-conns).IsClosed, testkit.Patience, 10*time.Millisecond)
	}
}

func publishLikeARelay(t *testing.T, publisher idemoutbox.Publisher, topic string) error {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	return publisher.Publish(ctx, []idemoutbox.Message{{ID: testkit.Name(), Topic: topic, Body: []byte("event")}})[0]
}

// dialInTurn dials each node once, and then stays with the last.
func dialInTurn(nodes ...*node) func() (*amqp.Connection, error) {
	var dials atomic.Int32
	return func() (*amqp.Connection, error) { return nodes[min(int(dials.Add(1)), len(nodes))-1].dial() }
}

// linkByProxies makes the nodes reach each other through proxies, and returns those to and from each
// node. A node asks epmd for its peer's port, so another proxy changes the port in epmd's response.
func (c *cluster) linkByProxies() map[*node][]*testproxy.Proxy {
	links := make(map[*node][]*testproxy.Proxy)
	port := func(addr string) uint16 { return netip.MustParseAddrPort(addr).Port() }
	for _, from := range c.nodes {
		detours := make(map[uint16]uint16)
		for _, to := range c.nodes {
			if to != from {
				link := testproxy.New(c.t, to.peerAddr)
				detours[port(to.peerAddr)] = port(link.Addr())
				links[from], links[to] = append(links[from], link), append(links[to], link)
			}
		}
		epmd := testproxy.New(c.t, c.epmd)
		detours[port(c.epmd)] = port(epmd.Addr()) // a node checks it in the list of names
		epmd.SetFilters(func() (requests, responses testproxy.Filter) {
			return func(data []byte) ([]byte, bool) { return data, false }, func(data []byte) ([]byte, bool) {
				const portResponse, namesResponse = 119, 0 // each has a port in its third and fourth byte
				if len(data) >= 4 && (data[0] == portResponse || data[0] == namesResponse) {
					if detour, ok := detours[binary.BigEndian.Uint16(data[2:])]; ok {
						binary.BigEndian.PutUint16(data[2:], detour)
					}
				}
				return data, false
			}
		})
		from.env = append(from.env, fmt.Sprint("ERL_EPMD_PORT=", port(epmd.Addr())))
	}
	return links
}
