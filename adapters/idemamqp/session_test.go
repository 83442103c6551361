package idemamqp

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// stopAfterABurst takes n messages, acks all but the first and stops. Without the first, the acks
// can't be sent as one. So the queue lags, and the broker's channel holds most of them back.
func (q *queue) stopAfterABurst(n int, ordered, handover bool) {
	c := q.consumer(newBooks(q, nil).Receiver, WithPrefetch(n))
	ctx, stop := context.WithCancel(q.Context())
	defer stop()
	c.stopCtx, c.ordered, c.handover = ctx, ordered, handover
	var taken []*Delivery
	for range n {
		d, err := c.next(q.Context())
		require.NoError(q, err)
		taken = append(taken, d)
	}
	if handover {
		stop()
		testkit.Receive(q, "the cancel", c.session.msgs)
	}
	for _, d := range taken[1:] {
		require.NoError(q, d.Ack(q.Context()))
	}
	c.disconnect()
}

func TestACleanStopLosesNoAckOfAQuorumQueue(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ ordered, singleActive, handover bool }{
		{}, {ordered: true}, {singleActive: true}, {ordered: true, singleActive: true}, {handover: true},
	} {
		q := newQueueWith(t, amqp.Table{"x-queue-type": "quorum", "x-single-active-consumer": test.singleActive})
		q.publish(ids(300)...)
		q.stopAfterABurst(300, test.ordered, test.handover)
		testkit.Eventually(q, "requeue", func() bool { return q.state(q.name).Messages > 0 })
		assert.Equal(t, 1, q.state(q.name).Messages, "%+v", test)
	}
}

func TestACleanStopKeepsTheOrderOfABacklog(t *testing.T) {
	t.Parallel()
	for name, q := range map[string]*queue{"classic": newQueue(t, "classic"), "quorum": newDeclaredQueue(t)} {
		for _, burst := range []int{10, 80, 200} {
			all := ids(burst + 100)
			q.publish(all...)
			q.stopAfterABurst(burst, true, false)
			want := append(all[:1], all[burst:]...)
			q.holds(q.name, len(want))
			c := q.consumer(newBooks(t, nil).Receiver, WithPrefetch(len(want)))
			for _, id := range want {
				d, err := c.next(t.Context())
				require.NoError(t, err)
				require.Equal(t, id, d.Msg().MessageId, "%s, %d acks", name, burst-1)
				require.NoError(t, d.Ack(t.Context()))
			}
			c.disconnect()
		}
	}
}

func TestAStopDoesNotWaitLongForABrokerThatHangs(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	q := newQueueWith(t, nil)
	proxy, dial := proxied(t)
	b := newBooks(t, succeed)
	stop := q.run(b.Receiver, dial)
	testkit.Eventually(q, "consumer", func() bool { return b.Status().Consuming })
	proxy.Freeze()
	stopped := make(chan error, 1)
	go func() { stopped <- stop() }()
	b.log.Await(t, "the last acks may not have reached")
	assert.True(t, b.hasLogged("deadline exceeded"))
	proxy.Restore()
	require.NoError(t, <-stopped)
}

// inOrder returns a receiver for one group, and a function that waits for n messages in order.
func (q *queue) inOrder(n int, handle func(*Delivery, int) error) (b *books, verify func()) {
	var order []string
	b = newBooks(q, func(d *Delivery, run int) error {
		err := handle(d, run)
		if err == nil {
			order = append(order, d.Msg().MessageId)
		}
		return err
	})
	b.Group = oneGroup
	return b, func() {
		testkit.Eventually(q, "all handled", b.has(b.handled, n))
		assert.Equal(q, ids(n), order)
	}
}

func TestASingleActiveConsumerHandsOverInOrder(t *testing.T) {
	t.Parallel()
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			q := newQueueWith(t, amqp.Table{"x-queue-type": kind, "x-single-active-consumer": true})
			q.publish("acked")
			q.publish(ids(20)...)
			first := newBooks(t, func(d *Delivery, _ int) error {
				if d.Msg().MessageId == "acked" {
					return nil
				}
				return errHandler
			})
			first.Group, first.Backoff = oneGroup, anHour
			stop := q.run(first.Receiver, dial, WithPrefetch(10))
			testkit.Eventually(q, "a failure", first.has(first.runs, 2))
			second, verify := q.inOrder(20, succeed)
			q.run(second.Receiver, dial)
			testkit.Eventually(q, "successor", func() bool { return second.Status().Consuming })
			require.NoError(t, stop())
			verify()
		})
	}
}

func TestAGroupKeepsItsOrder(t *testing.T) {
	t.Parallel()
	for name, leave := range map[string]func(*Delivery, *testproxy.Proxy) error{
		"the outcome Requeue": func(*Delivery, *testproxy.Proxy) error { return idem.WithOutcome(errHandler, idem.Requeue) },
		"the handler's nack":  func(d *Delivery, _ *testproxy.Proxy) error { return errors.Join(errHandler, d.Msg().Nack(false, true)) },
		"a cut connection": func(d *Delivery, proxy *testproxy.Proxy) error {
			proxy.Cut()
			<-d.WaitContext().Done()
			return errHandler
		},
	} {
		t.Run(name, func(t *testing.T) {
			q := newDeclaredQueue(t)
			q.publish(ids(60)...)
			q.restart(1, 40, WithDeclare())
			q.holds(q.name, 60) // a quorum queue requeues after the channel's end, and could deliver the rest first
			proxy, dial := proxied(t)
			b, verify := q.inOrder(60, func(d *Delivery, run int) error {
				if d.Msg().MessageId == "m000" && run == 1 {
					return leave(d, proxy)
				}
				return nil
			})
			q.run(b.Receiver, dial, WithDeclare())
			verify()
		})
	}
}

func TestALostConnectionIsNoticedWhileAllWorkersAreBusy(t *testing.T) {
	t.Parallel()
	q := newQueueWith(t, nil)
	proxy, dial := proxied(t)
	busy, release := context.WithCancel(t.Context())
	defer release()
	b := newBooks(t, func(d *Delivery, _ int) error {
		if d.Msg().MessageId == "failing" {
			return errHandler
		}
		<-busy.Done()
		return nil
	})
	b.Backoff = anHour
	q.publish("failing", "a", "b", "c", "d")
	q.run(b.Receiver, dial)
	testkit.Eventually(q, "busy workers", func() bool { s := b.Status(); return s.Running == 4 && s.BackingOff == 1 })
	proxy.Cut()
	testkit.Eventually(q, "end of the backoff", func() bool { s := b.Status(); return !s.Consuming && s.BackingOff == 0 })
	b.log.Await(t, "not consuming")
	release()
	testkit.Eventually(q, "redeliveries skipped", func() bool { return b.result(idem.Skipped) == 4 })
	b.once(t, b.handled)
}

func TestAStreamIsWarnedOfOnce(t *testing.T) {
	t.Parallel()
	q := newQueueWith(t, amqp.Table{"x-queue-type": "stream"})
	q.publish("earlier")
	b := newBooks(t, succeed)
	q.run(b.Receiver, dial)
	testkit.Eventually(q, "consumer", func() bool { return b.Status().Consuming })
	q.publish(ids(5)...)
	testkit.Eventually(q, "all handled", b.has(b.handled, 5))
	assert.Equal(t, 1, strings.Count(b.log.String(), `level=WARN msg="idemamqp: the queue is a stream`))
}

func TestAnOrderedConsumerOfAStreamStopsQuietly(t *testing.T) {
	t.Parallel()
	q := newQueueWith(t, amqp.Table{"x-queue-type": "stream"})
	b := newBooks(t, succeed)
	b.Group = oneGroup
	stop := q.run(b.Receiver, dial)
	testkit.Eventually(q, "consumer", func() bool { return b.Status().Consuming })
	q.publish(ids(5)...)
	testkit.Eventually(q, "all handled", b.has(b.handled, 5))
	require.NoError(t, stop())
	assert.NotContains(t, b.log.String(), "the last acks")
}

func TestMaxUnsettledBoundsThePrefetch(t *testing.T) {
	t.Parallel()
	q, b := newQueueWith(t, nil), newBooks(t, nil)
	q.publish("a", "b")
	b.MaxUnsettled = 7
	d, err := q.consumer(b.Receiver, WithPrefetch(100)).next(t.Context())
	require.NoError(t, err)
	assert.Equal(t, 7, d.Prefetch())
}

func TestAttemptsCountAcrossConnections(t *testing.T) {
	t.Parallel()
	q := newDeclaredQueue(t)
	proxy, dial := proxied(t)
	b := newBooks(t, func(d *Delivery, run int) error {
		if run < 3 {
			proxy.Cut()
			<-d.WaitContext().Done()
		}
		return errHandler
	})
	b.MaxAttempts = 3
	q.publish("a")
	q.run(b.Receiver, dial, WithDeclare())
	q.holds(q.dead, 1)
	assert.Equal(t, 3, b.runsOf("a"))
}
