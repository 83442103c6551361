//go:build slow && unix

package soak

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Users, policies and kills can't be tried on a RabbitMQ that other tests share.
func TestSoakScansOfDeadLetters(t *testing.T) {
	c := startCluster(t, rabbitMQHome(t))
	on := func(t *testing.T, n *node) restricted {
		conn, err := n.dial()
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		channel, err := conn.Channel()
		require.NoError(t, err)
		return restricted{T: t, node: n, home: c.home, conn: conn, channel: channel}
	}
	all := make([]string, 300) // enough for pages
	for i := range all {
		all[i] = strconv.Itoa(i)
	}
	r := on(t, c.nodes[0])
	r.declare("long")
	r.fill("long", len(all))

	t.Run("a user who can't write", func(t *testing.T) {
		r := on(t, c.nodes[0])
		r.addUser("reader", "^long$", "^$", "^long$")
		assert.Equal(t, all, r.list("reader", "long"))
		assert.Equal(t, all, r.list("reader", "long"))
	})
	t.Run("the README's policy raises the default limit, even late", func(t *testing.T) {
		r := on(t, c.nodes[0])
		r.declare("orders.dead")
		r.fill("orders.dead", 3)
		for scans := range 25 {
			if scans == 20 {
				r.ctl("set_policy", "dead-letters", `^orders\.dead$`, `{"delivery-limit": 2147483647}`)
				testkit.Eventually(t, "the policy", func() bool { return strings.Contains(r.ctl("list_queues", "policy"), "dead-letters") })
			}
			require.Equal(t, all[:3], r.list("guest", "orders.dead"))
		}
	})
	t.Run("a killed leader", func(t *testing.T) {
		leader := c.leader("long")
		r := on(t, c.nodes[slices.IndexFunc(c.nodes, func(n *node) bool { return n != leader })])
		var listed []string
		var failure error
		for letter, err := range r.letters("guest", "long").List(t.Context(), idemdlq.Filter{}) {
			if listed, failure = append(listed, letter.ID), err; len(listed) == len(all)/2 {
				leader.kill()
			}
		}
		if failure == nil {
			assert.Equal(t, all, listed, "a listing is whole, or it fails")
		}
		testkit.Eventually(t, "all are back", func() bool { return r.count("long") == len(all) })
		assert.ElementsMatch(t, all, r.list("guest", "long"))
	})
}

func (r restricted) letters(user, queue string) *idemamqp.DeadLetters {
	return idemamqp.NewDeadLetters(r.dialAs(user), queue, "", idemamqp.AssumeNoDeliveryLimit())
}

func (r restricted) list(user, queue string) (ids []string) {
	for letter, err := range r.letters(user, queue).List(r.Context(), idemdlq.Filter{}) {
		require.NoError(r, err)
		ids = append(ids, letter.ID)
	}
	return ids
}
