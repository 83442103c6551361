package idemkafka

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
)

// runs counts the runs of a handler by id, in order.
type runs struct{ testkit.List }

func (r *runs) add(id string) (times int) {
	n := r.Add(id)
	return count(r.Items()[:n], id)
}

func (r *runs) of(id string) int { return count(r.Items(), id) }

func count(ids []string, id string) int {
	return len(slices.DeleteFunc(ids, func(other string) bool { return other != id }))
}

func (r *runs) handle(_ context.Context, d *Delivery) error { r.add(idOf(d)); return nil }

func ids(prefix string, n int) []string {
	list := make([]string, n)
	for i := range list {
		list[i] = fmt.Sprint(prefix, i)
	}
	return list
}

func TestAFailingRecordStopsItsKeyOnly(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, runs, healed := newCluster(t, 1), runs{}, make(chan struct{})
		c.produce(0, "a", "a0", "a1")
		c.produce(0, "b", ids("b", 20)...)
		c.produce(0, "a", "a2")
		c.join().consume(&Receiver{Group: ByKey, Handle: func(_ context.Context, d *Delivery) error {
			if idOf(d) == "a0" {
				select {
				case <-healed:
				default:
					return errHandler
				}
			}
			runs.add(idOf(d))
			return nil
		}})
		testkit.Eventually(t, "the other key is to be handled", func() bool { return len(runs.Items()) == 20 })
		assert.Equal(t, ids("b", 20), runs.Items())
		c.waitForCommit(0, 0) // a0 isn't settled
		close(healed)
		c.waitForCommit(0, 23)
		assert.Equal(t, ids("a", 3), runs.Items()[20:])
	})
}

func TestAPartitionIsOneGroupByDefault(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, runs := newCluster(t, 1), runs{}
		c.produce(0, "a", "a0")
		c.produce(0, "b", "b0")
		c.produce(0, "", "c0")
		c.join().consume(&Receiver{Handle: func(_ context.Context, d *Delivery) error {
			if runs.add(idOf(d)) < 3 {
				return errHandler
			}
			return nil
		}})
		c.waitForCommit(0, 3)
		assert.Equal(t, []string{"a0", "a0", "a0", "b0", "b0", "b0", "c0", "c0", "c0"}, runs.Items())
	})
}

func TestFailingRecordsFillOnlyTheShareOfTheirPartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions, share = 4, 10
		c, failing := newCluster(t, partitions), runs{}
		for p := range int32(partitions) {
			c.produce(p, "", ids(fmt.Sprint("p", p, "-"), 10*share)...)
		}
		c.join().consume(&Receiver{Group: ByKey, MaxUnsettled: partitions * share, Backoff: anHour, Handle: func(_ context.Context, d *Delivery) error {
			if d.Msg().Partition == 0 {
				failing.add(idOf(d))
				return errHandler
			}
			return nil
		}})
		for p := range int32(partitions - 1) {
			c.waitForCommit(p+1, 10*share)
		}
		testkit.Eventually(t, "the share of partition 0 is to run", func() bool { return len(failing.Items()) >= share })
		assert.ElementsMatch(t, ids("p0-", share), failing.Items())
		c.waitForCommit(0, 0)
	})
}

func anHour(int) time.Duration { return time.Hour }

func TestGoodRecordsPassFailingOnes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, second := newCluster(t, 1), runs{}
		c.produce(0, "", ids("", 5000)...)
		var good atomic.Int64
		m := c.join()
		stop := m.consume(&Receiver{Group: ByKey, Backoff: anHour, Handle: func(_ context.Context, d *Delivery) error {
			if d.offset()%20 == 0 {
				return errHandler
			}
			good.Add(1)
			return nil
		}})
		testkit.Eventually(t, "all good records are to be handled", func() bool { return good.Load() == 4750 })
		stop()
		m.client.Close()
		assert.Zero(t, c.committed(0).Offset)

		c.join().consume(&Receiver{Group: ByKey, Handle: second.handle})
		c.waitForCommit(0, 5000)
		assert.Len(t, second.Items(), 250)
	})
}

func TestReadingAheadFollowsMaxUnsettled(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.produce(0, "", ids("", 1000)...)
		m := c.join()
		m.consume(&Receiver{MaxUnsettled: 2, Backoff: anHour, Handle: func(context.Context, *Delivery) error { return errHandler }})
		testkit.Eventually(t, "the partition is to be paused", func() bool { return len(m.client.PauseFetchPartitions(nil)) == 1 })
	})
}

func TestLargeRecordsKeepAllWorkersBusy(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		for _, id := range ids("", 16) {
			r := withID(id, make([]byte, 300_000))
			r.Key = []byte(id)
			c.write(r)
		}
		var running runs
		c.run(c.opts(), &Receiver{Group: ByKey, Drain: time.Millisecond, Handle: func(ctx context.Context, d *Delivery) error {
			running.add(idOf(d))
			<-ctx.Done()
			return nil
		}})
		testkit.Eventually(t, "all 16 workers are to run", func() bool { return len(running.Items()) == 16 })
	})
}

func TestWhatUnsettledRecordsLeaveOfTheMemoryIsReadAhead(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.join()
		m.maxBytes = 100_000
		c.write(withID("a", nil), withID("b", make([]byte, 70_000)))
		m.next()
		assert.Empty(t, m.client.PauseFetchPartitions(nil))
		c.write(withID("c", make([]byte, 70_000)))
		testkit.Eventually(t, "the partition is to be paused", func() bool { return len(m.client.PauseFetchPartitions(nil)) == 1 })
	})
}

func TestAPartitionThatHasStoppedIsLogged(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, log := newCluster(t, 1), &testkit.Log{}
		c.produce(0, "", ids("a", idem.MaxUnsettled+1)...)
		m := c.join(WithLogger(log.Logger()))
		first := m.next()
		for range idem.MaxUnsettled - 1 {
			m.next()
		}
		testkit.Eventually(t, "the partition is to stop", func() bool { m.mu.Lock(); defer m.mu.Unlock(); return first.part.isBlocked(m.share()) })
		require.False(t, first.Lost()) // as before a run
		m.reportStalls(time.Now())
		assert.Empty(t, log.Lines("level=ERROR"), "it has only begun")
		m.reportStalls(time.Now().Add(time.Hour))
		m.reportStalls(time.Now().Add(time.Hour))
		log.Await(t, "level=ERROR", "idemkafka: a partition has stopped at a record that keeps failing", "record=orders/0@0")
		assert.Len(t, log.Lines("level=ERROR"), 1)
	})
}

func TestASlowBacklogIsNoStallAndAStallIsLoggedOnceAMinute(t *testing.T) {
	for name, tt := range map[string]struct {
		allFailing bool
		lines      int
	}{"each waits for its turn": {false, 0}, "each is rejected late": {true, 2}} {
		first, log := delivered(t, &kgo.Record{}), &testkit.Log{}
		s, p := first.source, first.part
		s.logger, s.assigned, s.maxUnsettled = log.Logger(), []*partition{p}, 100
		for offset := range int64(300) {
			p.add(s, &kgo.Record{Offset: offset + 1})
		}
		start := time.Now()
		for elapsed := time.Duration(0); elapsed < 3*time.Minute; elapsed += probeInterval {
			for d := p.take(s.share()); d != nil; d = p.take(s.share()) {
				if tt.allFailing {
					require.True(t, d.BeginRun())
					d.EndRun()
				}
			}
			require.True(t, p.out[0].BeginRun())
			s.reportStalls(start.Add(elapsed))
			require.NoError(t, p.out[0].Ack(t.Context()))
		}
		assert.Len(t, log.Lines("level=ERROR"), tt.lines, name)
	}
}

func TestDeadLettersTellWhy(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, runs := newCluster(t, 1), runs{}
		c.produce(0, "customer", "poison", "good")
		c.join(WithDeadLetterTopic(dead)).consume(&Receiver{Guard: newGuard(t), MaxAttempts: 3, Handle: func(_ context.Context, d *Delivery) error {
			runs.add(idOf(d))
			if idOf(d) == "poison" && runs.of("poison") <= 3 {
				return errHandler
			}
			return nil
		}})
		c.waitForCommit(0, 2)
		letter := c.deadLetters(1)[0]
		assert.Equal(t, "customer", string(letter.Key))
		assert.Equal(t, "poison", string(letter.Value))
		assert.Equal(t, "poison", header(letter, "id"))
		assert.Equal(t, "orders/0@0", header(letter, "idem-origin"))
		assert.Equal(t, "attempt 3 failed: "+errHandler.Error(), header(letter, "idem-error"))

		letter.Topic = topic
		require.NoError(t, c.producer.ProduceSync(t.Context(), letter).FirstErr())
		c.waitForCommit(0, 3)
		assert.Equal(t, 4, runs.of("poison"), "it runs when it comes again")
		assert.Equal(t, 1, runs.of("good"))
	})
}

func TestCopiesRunOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, runs := newCluster(t, 3), runs{}
		for range 5 {
			for p := range int32(3) {
				c.produce(p, "a", "a", "b")
			}
		}
		c.join().consume(&Receiver{Guard: newGuard(t), Group: ByKey, Handle: func(_ context.Context, d *Delivery) error {
			if runs.add(idOf(d)) == 1 {
				return errHandler // the copies wait for the next attempt
			}
			return nil
		}})
		for p := range int32(3) {
			c.waitForCommit(p, 10)
		}
		assert.Equal(t, 2, runs.of("a"))
		assert.Equal(t, 2, runs.of("b"))
	})
}

func TestOffsetsOfCompactedRecordsAreNoObstacle(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, runs := newCluster(t, 1), runs{}
		require.NoError(t, c.CreateTopic("compacted", 1, map[string]string{"cleanup.policy": "compact", "segment.ms": "1", "min.compaction.lag.ms": "0"}))
		var records []*kgo.Record
		for i := range 100 { // a key that stays, then one that is written again
			key := fmt.Appendf(nil, "k%d", i)
			if i%2 == 1 {
				key = []byte("again")
			}
			records = append(records, &kgo.Record{Topic: "compacted", Key: key, Headers: []kgo.RecordHeader{{Key: "id", Value: fmt.Append(nil, i)}}})
		}
		for _, r := range records {
			require.NoError(t, c.producer.ProduceSync(t.Context(), r).FirstErr())
		}
		c.Compact()
		failed := make(chan struct{})
		m := c.joinWith([]kgo.Opt{kgo.ConsumeTopics("compacted")})
		m.consume(&Receiver{Group: ByKey, Handle: func(_ context.Context, d *Delivery) error {
			if runs.add(idOf(d)); idOf(d) == "10" {
				<-failed
			}
			return nil
		}})
		testkit.Eventually(t, "the records that are left are to be handled", func() bool { return len(runs.Items()) >= 51 })
		assert.Less(t, len(runs.Items()), 100, "some were compacted")
		close(failed)
		testkit.Eventually(t, "all is to be committed", func() bool { return c.GroupInfo(group).Commits["compacted"][0].Offset == 100 })
	})
}

func TestMarkersOfTransactionsAreNoObstacle(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, runs := newCluster(t, 1), runs{}
		producer := c.client(kgo.TransactionalID("shop"), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DefaultProduceTopic(topic))
		for i := range 20 {
			require.NoError(t, producer.BeginTransaction())
			id := fmt.Sprint(i)
			require.NoError(t, producer.ProduceSync(t.Context(), &kgo.Record{Key: []byte(id), Headers: []kgo.RecordHeader{{Key: "id", Value: []byte(id)}}}).FirstErr())
			require.NoError(t, producer.EndTransaction(t.Context(), kgo.TransactionEndTry(i%3 != 0)))
		}
		block := make(chan struct{})
		c.join().consume(&Receiver{Group: ByKey, Handle: func(_ context.Context, d *Delivery) error {
			if runs.add(idOf(d)); idOf(d) == "1" {
				<-block
			}
			return nil
		}})
		testkit.Eventually(t, "the committed ones are to be handled", func() bool { return len(runs.Items()) == 13 })
		testkit.Eventually(t, "gaps are to count as settled", func() bool {
			p, ok := c.progress(0)
			return ok && len(p.settled) == 2 // up to the blocked one, and all behind it
		})
		close(block)
		c.waitForCommit(0, 40) // the last record is at 38, its marker at 39
	})
}

func TestAPartitionThatWaitsForItsHandlersIsNotFetchedFurther(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, runs, block := newCluster(t, 2), runs{}, make(chan struct{})
		m := c.join()
		m.maxBytes = 200_000
		c.produce(0, "", "first")
		m.consume(&Receiver{Handle: func(_ context.Context, d *Delivery) error {
			if idOf(d) == "first" {
				<-block
			}
			runs.add(idOf(d))
			return nil
		}})
		for i := range 20 {
			c.produce(0, "", ids(fmt.Sprint("a", i, "-"), 100)...)
		}
		paused := func() []int32 { return m.client.PauseFetchPartitions(nil)[topic] }
		testkit.Eventually(t, "the partition is to be paused", func() bool { return slices.Equal(paused(), []int32{0}) })
		c.produce(1, "", "other")
		c.waitForCommit(1, 1)
		close(block)
		c.waitForCommit(0, 2001)
		assert.Empty(t, paused())
	})
}
