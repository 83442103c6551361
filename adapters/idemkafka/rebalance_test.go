package idemkafka

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
)

func TestARebalanceDoesNotWaitForRecordsInBackoff(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, second := newCluster(t, 2), runs{}
		c.produce(0, "a", "a1", "a2")
		c.produce(1, "b", "b1", "b2")
		one, r := c.join(), &Receiver{Backoff: anHour, Handle: func(_ context.Context, d *Delivery) error {
			if d.offset() == 0 {
				return errHandler
			}
			return nil
		}}
		one.revokeWait = 2 * testkit.Patience
		one.consume(r)
		testkit.Eventually(t, "both partitions are to back off", func() bool { return r.Status().BackingOff == 2 })
		two := c.join()
		stop := two.consume(&Receiver{Handle: second.handle})
		testkit.Eventually(t, "the new member is to handle a partition", func() bool { return len(second.Items()) == 2 })

		stop()
		two.client.Close()
		c.produce(0, "a", "a3")
		c.produce(1, "b", "b3")
		testkit.Eventually(t, "the partition that comes back is not to wait for records that were handled elsewhere", func() bool { return max(c.committed(0).Offset, c.committed(1).Offset) == 3 })
	})
}

func TestAHandlerIsCanceledBeforeItsPartitionGoes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, writes, log := newCluster(t, 2), runs{}, &testkit.Log{}
		c.produce(0, "a", "1", "2")
		c.produce(1, "b", "1", "2")
		r := &Receiver{Drain: time.Nanosecond, Logger: warnings(log), Handle: func(ctx context.Context, _ *Delivery) error {
			<-ctx.Done()
			writes.add("canceled")
			return ctx.Err()
		}}
		c.run(c.opts(kgo.HeartbeatInterval(20*time.Millisecond)), r, WithRebalanceWait(50*time.Millisecond))
		testkit.Eventually(t, "both partitions are to run", func() bool { return r.Status().Running == 2 })
		c.join().consume(&Receiver{Handle: writes.handle})
		testkit.Eventually(t, "the new member is to handle a partition", func() bool { return writes.of("2") == 1 })
		assert.Equal(t, []string{"canceled", "1", "2"}, writes.Items())
		assert.Equal(t, 1, r.Status().Running, "the partition that stays")
		assert.Contains(t, log.String(), "handlers were canceled")
	})
}

func TestALostSessionCancelsOnlyUnsettledRuns(t *testing.T) {
	unsettled := delivered(t, &kgo.Record{Offset: 17})
	unsettled.part.add(unsettled.source, &kgo.Record{Offset: 18})
	acked := unsettled.part.take(upTo(2))
	require.NoError(t, acked.Ack(t.Context()))
	unsettled.source.onLost(t.Context(), nil, map[string][]int32{topic: {3}})
	require.Error(t, unsettled.WaitContext().Err())
	require.Error(t, unsettled.RunContext().Err())
	require.NoError(t, acked.RunContext().Err(), "nobody else would do its work")
}

func TestAHandlerThatAsksForLostIsStillWaitedFor(t *testing.T) {
	d := delivered(t, &kgo.Record{Offset: 17})
	require.NoError(t, d.WaitContext().Err())
	require.False(t, d.Lost())
	d.part.close()
	require.True(t, d.Lost())
	assert.True(t, d.part.isFinishing())
	d.ReceiverDone()
	assert.False(t, d.part.isFinishing())
}

func TestARebalanceWaitsFromBeginRunToEndRun(t *testing.T) {
	d := delivered(t, &kgo.Record{Offset: 17})
	require.NoError(t, d.WaitContext().Err())
	require.True(t, d.BeginRun())
	require.True(t, d.BeginRun(), "the handler passes it to another receiver")
	d.EndRun()
	d.ReceiverDone()
	d.part.close()
	require.True(t, d.Lost())
	assert.True(t, d.part.isFinishing())
	d.EndRun()
	assert.False(t, d.BeginRun())
	assert.False(t, d.part.isFinishing())
}

func TestGettersDoNotOverrideTheListeners(t *testing.T) {
	d := delivered(t, &kgo.Record{Key: []byte("a")})
	d.part.add(d.source, &kgo.Record{Key: []byte("a"), Offset: 1})
	later := d.part.take(upTo(2))
	require.True(t, d.BeginRun())
	d.EndRun()
	_, _, _, _ = d.Lost(), d.WaitContext(), d.Group(), ByKey(d)
	assert.False(t, d.mayBeRunning())
	require.NoError(t, d.Requeue(t.Context(), errHandler))
	assert.False(t, later.Lost(), "the receiver has put them in no group")
}

// withoutListeners forwards the optional methods for a rebalance, except BeginRun and EndRun.
type withoutListeners struct {
	idem.Delivery
	idem.WaitLimiter
	idem.RunLimiter
	idem.DoneListener
}

func TestARebalanceWaitsForTheHandlerOfAWrappedDelivery(t *testing.T) {
	type wrapper func(*Delivery) idem.Delivery
	simulateEach(t, map[string]wrapper{
		"no optional method": func(d *Delivery) idem.Delivery { return struct{ idem.Delivery }{d} },
		"no listeners":       func(d *Delivery) idem.Delivery { return withoutListeners{d, d, d, d} },
	}, func(t *testing.T, wrap wrapper) {
		c, all := newCluster(t, 2), runs{}
		c.produce(0, "", "a1", "a2")
		c.produce(1, "", "b1", "b2")
		released, release := context.WithCancel(t.Context())
		defer release()
		id := func(d idem.Delivery) string { identity, _ := d.Identity(); return identity.ID }
		one, r := c.join(), &idem.Receiver[idem.Delivery]{
			Group:  func(d idem.Delivery) string { return id(d)[:1] },
			Handle: func(_ context.Context, d idem.Delivery) error { all.add(id(d)); <-released.Done(); return nil },
		}
		one.revokeWait = 2 * testkit.Patience
		done := make(chan error)
		t.Cleanup(func() { require.NoError(t, <-done) })
		go func() {
			done <- r.Consume(t.Context(), 4, func(ctx context.Context) (idem.Delivery, error) {
				d, err := one.Next(ctx)
				return wrap(d), err
			})
		}()
		testkit.Eventually(t, "both partitions are to run", func() bool { return r.Status().Running == 2 && r.Status().Waiting == 2 })
		c.join().consume(&Receiver{Handle: all.handle})
		testkit.Eventually(t, "the rebalance is to wait", func() bool {
			one.mu.Lock()
			defer one.mu.Unlock()
			return slices.ContainsFunc(one.assigned, (*partition).isFinishing)
		})
		release()
		c.waitForCommit(0, 2)
		c.waitForCommit(1, 2)
		assert.ElementsMatch(t, []string{"a1", "a2", "b1", "b2"}, all.Items())
	})
}

func TestTheRebalanceWaitKeepsWithinTheGroupsTimeout(t *testing.T) {
	simulate(t, func(t *testing.T) {
		m := newCluster(t, 1).joinWith([]kgo.Opt{kgo.RebalanceTimeout(400 * time.Millisecond)})
		assert.Equal(t, 300*time.Millisecond, m.revokeWait)
	})
}

func TestARejectionDuringARebalanceIsFinal(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, second, release := newCluster(t, 2), runs{}, make(chan struct{})
		c.produce(0, "", "a")
		c.produce(1, "", "b")
		one, r := c.join(WithDeadLetterTopic(dead)), &Receiver{Handle: func(context.Context, *Delivery) error {
			<-release
			return idem.WithOutcome(errHandler, idem.Reject)
		}}
		one.revokeWait = testkit.Patience
		one.consume(r)
		testkit.Eventually(t, "both partitions are to run", func() bool { return r.Status().Running == 2 })
		c.join().consume(&Receiver{Handle: second.handle})
		testkit.Eventually(t, "the first member is to give up a partition", one.closing)
		close(release)
		c.waitForCommit(0, 1)
		c.waitForCommit(1, 1)
		assert.Empty(t, second.Items())
		assert.Equal(t, 2, c.size(dead))
	})
}
