package idemtest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem"
)

// poisonHold is a HoldTimeout that a test can wait for many times.
const poisonHold = 40 * time.Millisecond

// TestPoison tests that poison messages leave, by idem's or the broker's dead-letter queue, and
// that the good messages behind them run.
//
// The Consumer needs Publish, DeadLetters, and a Run that can reject. If it has LimitDeliveries,
// the broker dead-letters at that limit, Run knows so, and DeadLetters includes those messages.
// The checks run in parallel, and each calls newConsumer.
func TestPoison[D idem.Delivery](t *testing.T, newConsumer func(t testing.TB) Consumer[D]) {
	runConsumerChecks(t, newConsumer, []namedCheck[*consumerCheck[D]]{
		{"messages leave after MaxAttempts", (*consumerCheck[D]).poisonFails},
		{"a rejected message frees its group", (*consumerCheck[D]).poisonRejectedInGroup},
		{"requeued messages reach the delivery limit", (*consumerCheck[D]).poisonRequeued},
		{"a requeued message frees its group", (*consumerCheck[D]).poisonRequeuedInGroup},
		{"hold timeouts reach the delivery limit", (*consumerCheck[D]).poisonHeld},
		{"an outage makes no dead letter", (*consumerCheck[D]).outageIsNoPoison},
	})
}

func (c *consumerCheck[D]) poisonFails() {
	r := c.receiver(succeed)
	r.MaxAttempts = 2
	c.poisonLeaves(r, ifShort(6, 20), errHandler)
}

func (c *consumerCheck[D]) poisonRejectedInGroup() {
	c.poisonLeavesGroup(idem.WithOutcome(errHandler, idem.Reject))
}

func (c *consumerCheck[D]) poisonRequeued() {
	c.needLimit()
	c.poisonLeaves(c.receiver(succeed), ifShort(6, 20), idem.WithOutcome(errHandler, idem.Requeue))
}

func (c *consumerCheck[D]) poisonRequeuedInGroup() {
	if c.consumer.RequeueKeepsGroup {
		c.Skip("Consumer.RequeueKeepsGroup is set")
	}
	c.needLimit()
	c.poisonLeavesGroup(idem.WithOutcome(errHandler, idem.Requeue))
}

func (c *consumerCheck[D]) poisonHeld() {
	c.needLimit()
	r := c.impatientReceiver(succeed)
	// Without a group, HoldTimeout would also requeue a good message that has to wait.
	r.Group = func(d D) string {
		if id := idOf(d); strings.HasPrefix(id, "good") {
			return id
		}
		return ""
	}
	c.poisonLeaves(r, 2, errHandler)
}

func (c *consumerCheck[D]) outageIsNoPoison() {
	failures := 3 * int64(c.needLimit())
	var runs atomic.Int64
	p := c.start(c.impatientReceiver(func() error {
		if runs.Add(1) <= failures {
			return idem.Transient(errHandler)
		}
		return nil
	}))
	c.roundTrip(p, "a")
	c.stop(p)
	if dead := c.consumer.DeadLetters(c); len(dead) > 0 {
		c.Fatalf("Transient failures made the dead letters %q", dead)
	}
}

// needLimit is roundsPastLimit for a check that makes no sense without a limit.
func (c *consumerCheck[D]) needLimit() int {
	if c.consumer.LimitDeliveries == nil {
		c.Skip("Consumer.LimitDeliveries is nil")
	}
	return c.roundsPastLimit()
}

// impatientReceiver returns a Receiver whose HoldTimeout ends after about two runs.
func (c *consumerCheck[D]) impatientReceiver(handle func() error) *idem.Receiver[D] {
	r := c.receiver(handle)
	r.HoldTimeout = poisonHold
	r.Backoff = func(int) time.Duration { return poisonHold / 2 }
	r.Group = noGroup // HoldTimeout doesn't apply to a group
	return r
}

// poisonLeavesGroup puts all messages into one group, which must keep the order of their arrivals.
func (c *consumerCheck[D]) poisonLeavesGroup(failure error) {
	var arrived, ran runLog
	r := c.receiver(succeed)
	r.Group = func(d D) string {
		arrived.add(idOf(d))
		return "one"
	}
	handle := r.Handle
	r.Handle = func(ctx context.Context, d D) error {
		ran.add(idOf(d))
		return handle(ctx, d)
	}
	c.poisonLeaves(r, 1, failure)
	order := ran.firsts()
	good := slices.DeleteFunc(arrived.firsts(), func(id string) bool { return !slices.Contains(order, id) })
	if !slices.Equal(order, good) {
		c.Fatalf("the group ran as %q; it arrived as %q", order, good)
	}
}

// poisonLeaves publishes n messages that always fail, and good ones behind them.
func (c *consumerCheck[D]) poisonLeaves(r *idem.Receiver[D], n int, failure error) {
	poison, good := numbered("poison", n), numbered("good", max(n, 4))
	handle := r.Handle
	r.Handle = func(ctx context.Context, d D) error {
		if slices.Contains(poison, idOf(d)) {
			return failure
		}
		return handle(ctx, d)
	}
	c.consumer.Publish(c, slices.Concat(poison, good)...)
	p := c.start(r)
	c.await(p, "the good messages are handled", func() bool { return len(c.successes()) == len(good) })
	c.await(p, "the poison messages, and no others, are dead letters", func() bool {
		return slices.Equal(slices.Compact(sorted(c.consumer.DeadLetters(c))), poison)
	})
	c.stop(p)
}

// idOf returns the id of a delivery, or "" if it has none.
func idOf(d idem.Delivery) string {
	identity, _ := d.Identity()
	return identity.ID
}

// numbered returns n names, in sorted order.
func numbered(prefix string, n int) []string {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprintf("%s-%03d", prefix, i)
	}
	return names
}

func sorted(names []string) []string { return slices.Sorted(slices.Values(names)) }
