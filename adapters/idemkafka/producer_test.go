package idemkafka

import (
	"context"
	"fmt"
	"log"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

// writerOpts choose the client that a producer writes with.
var writerOpts = map[string][]kgo.Opt{"the program's client": nil, "the solo client": {kgo.ManualFlushing()}}

// publishOne publishes a message that has its id as key and body too.
func publishOne(t *testing.T, p *Publisher, to, id string) error {
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	return p.Publish(ctx, []idemoutbox.Message{{ID: id, Topic: to, Key: id, Body: []byte(id)}})[0]
}

// storedValues returns the distinct values of a topic.
func storedValues(t *testing.T, client *kgo.Client, name string) (values []string) {
	for letter, err := range NewDeadLetters(client, name, "").List(t.Context(), idemdlq.Filter{}) {
		require.NoError(t, err)
		values = append(values, string(letter.Body))
	}
	slices.Sort(values)
	return slices.Compact(values)
}

// checkWritesToANewTopic has 64 writers go on after recreate. Each may fail once.
func checkWritesToANewTopic(t *testing.T, client *kgo.Client, name string, recreate func()) {
	p := NewPublisher(client)
	require.NoError(t, publishOne(t, p, name, "first"))
	for round := range 2 { // the second time, the client that took over is stuck
		recreate()
		want := ids(fmt.Sprint(round, "-"), 64)
		var writers sync.WaitGroup
		for _, id := range want {
			writers.Go(func() {
				if publishOne(t, p, name, id) != nil {
					assert.NoError(t, publishOne(t, p, name, id))
				}
			})
		}
		writers.Wait()
		require.ElementsMatch(t, want, storedValues(t, client, name))
	}
}

func (c *cluster) recreateTopic(name string, partitions int32) {
	require.NoError(c.t, c.DeleteTopic(name))
	require.NoError(c.t, c.CreateTopic(name, partitions, nil))
}

func TestPublishingGoesOnInARecreatedTopic(t *testing.T) {
	simulateEach(t, writerOpts, func(t *testing.T, opts []kgo.Opt) {
		c := newCluster(t, 3)
		checkWritesToANewTopic(t, c.client(opts...), topic, func() { c.recreateTopic(topic, 3) })
	})
}

// Before Kafka 4.1, a client writes to the new topic until it notices. If it then started its
// sequence numbers over, the broker would confirm the next record as a duplicate, and drop it.
func TestARecreatedTopicDropsNoConfirmedRecord(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 3, kfake.NumBrokers(1)) // a new leader would tell the client at once
		client := c.client(kgo.MaxVersions(kversion.V3_9_0()), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		p := newProducer(client, nil)
		write := func(partition int32, value string) error {
			return p.write(t.Context(), &kgo.Record{Topic: topic, Partition: partition, Value: []byte(value)})
		}
		require.NoError(t, write(0, "old"))
		c.recreateTopic(topic, 3)
		require.NoError(t, write(1, "unnoticed"))
		client.ForceMetadataRefresh()
		testkit.Eventually(t, "the client is to notice", func() bool { return write(2, "unnoticed") != nil })
		require.NoError(t, write(1, "noticed"))
		assert.Equal(t, []string{"noticed", "unnoticed"}, storedValues(t, client, topic))
	})
}

func TestRejectingGoesOnInARecreatedTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, log := newCluster(t, 1), &testkit.Log{}
		c.produce(0, "", "a")
		c.run(c.opts(), rejecting(&runs{}), WithDeadLetterTopic(dead), WithLogger(warnings(log)))
		c.waitForCommit(0, 1)
		c.recreateTopic(dead, 1)
		c.produce(0, "", "b")
		c.waitForCommit(0, 2)
		assert.Equal(t, []string{"b"}, c.values(dead))
		assert.Len(t, log.Lines("idemkafka: the client can't write any more", "the topic was deleted"), 1)
	})
}

// checkWritesAfterAGrant takes a client that may read the topic, and write none until grant.
func checkWritesAfterAGrant(t *testing.T, client *kgo.Client, name string, grant func()) {
	p := NewPublisher(client)
	for range 3 {
		err := publishOne(t, p, name, "refused")
		require.ErrorIs(t, err, kerr.ClusterAuthorizationFailed)
		require.ErrorContains(t, err, "needs the permission Write")
		require.False(t, idemoutbox.IsPermanent(err))
	}
	grant()
	testkit.Eventually(t, "the grant is to take effect", func() bool { return publishOne(t, p, name, "allowed") == nil })
	assert.Equal(t, []string{"allowed"}, storedValues(t, client, name))
}

func TestWritingGoesOnAfterAGrant(t *testing.T) {
	simulateEach(t, writerOpts, func(t *testing.T, opts []kgo.Opt) {
		c := newCluster(t, 1)
		refusal := c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.InitProducerID}, Err: kerr.ClusterAuthorizationFailed, Count: -1})
		checkWritesAfterAGrant(t, c.client(opts...), topic, refusal.Remove)
	})
}

func TestAMissingPermissionCostsFewConnections(t *testing.T) {
	simulateEach(t, writerOpts, func(t *testing.T, opts []kgo.Opt) {
		c := newCluster(t, 1)
		c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.InitProducerID}, Err: kerr.ClusterAuthorizationFailed, Count: -1})
		wires, start := &wires{c: c}, time.Now()
		p := NewPublisher(c.client(append(opts, wires.dialer())...))
		for range 100 {
			require.Error(t, publishOne(t, p, topic, "refused"))
		}
		wires.mu.Lock()
		defer wires.mu.Unlock()
		assert.Less(t, len(wires.conns), 10*int(2+time.Since(start)/replaceInterval))
	})
}

// checkARefusedTimestampFailsAlone needs a topic of one partition that refuses timestamps that are
// two hours ahead.
func checkARefusedTimestampFailsAlone(t *testing.T, client *kgo.Client, name string) {
	var msgs []idemoutbox.Message
	for _, id := range ids("", 100) {
		msgs = append(msgs, idemoutbox.Message{ID: id, Topic: name, Body: []byte(id)})
	}
	const early = 50
	results := NewPublisher(client).WithHook(func(_ context.Context, m idemoutbox.Message, out *kgo.Record) error {
		if m.ID == msgs[early].ID {
			out.Timestamp = time.Now().Add(2 * time.Hour)
		}
		return nil
	}).Publish(t.Context(), msgs)
	require.ErrorIs(t, results[early], kerr.InvalidTimestamp)
	assert.False(t, idemoutbox.IsPermanent(results[early]), "its time will come")
	assert.Equal(t, make([]error, 99), slices.Delete(results, early, early+1))
	assert.Len(t, storedValues(t, client, name), 99)
}

func TestARefusedTimestampFailsAlone(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.InvalidTimestamp, Count: -1, When: func(req kmsg.Request) bool {
			var batch kmsg.RecordBatch
			err := batch.ReadFrom(req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records)
			return err == nil && batch.MaxTimestamp > time.Now().Add(time.Hour).UnixMilli()
		}})
		checkARefusedTimestampFailsAlone(t, c.client(), topic)
	})
}

func TestAnUnconfirmedWriteNamesTheReplicas(t *testing.T) {
	simulateEach(t, writerOpts, func(t *testing.T, opts []kgo.Opt) {
		c, log := newCluster(t, 1), &testkit.Log{}
		c.produce(0, "", "a", "b")
		c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicas, Count: -1})
		m := c.joinWith(opts, WithDeadLetterTopic(dead), WithLogger(warnings(log)))
		first := m.next()
		require.True(t, first.BeginRun())
		for _, write := range []func(context.Context) error{
			func(ctx context.Context) error { return first.Reject(ctx, errHandler) },
			func(ctx context.Context) error {
				return NewPublisher(m.client).Publish(ctx, []idemoutbox.Message{{Topic: topic}})[0]
			},
		} {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			err := write(ctx)
			cancel()
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.ErrorContains(t, err, "min.insync.replicas")
		}

		m.mu.Lock()
		m.maxUnsettled = 1
		m.mu.Unlock()
		m.reportStalls(time.Now())
		m.reportStalls(time.Now().Add(time.Hour))
		log.Await(t, "a partition has stopped", "dead letter can't be written", dead, "min.insync.replicas")
		assert.Empty(t, log.Lines("reject sooner"))
	})
}

// It isn't parallel, since a redrive warns on the default logger.
func TestARedriveWarnsOfACompactedTarget(t *testing.T) {
	var logged testkit.Log
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	c := newTCPCluster(t, 1)
	_, err := kadm.NewClient(c.producer).CreateTopic(t.Context(), 1, 1, map[string]*string{"cleanup.policy": new("compact")}, "prices")
	require.NoError(t, err)
	for _, origin := range []string{"prices/0@0", "orders/0@0", "prices/0@1"} {
		c.write(&kgo.Record{Topic: dead, Key: []byte("a"), Headers: []kgo.RecordHeader{newHeader("idem-origin", origin)}})
	}
	_, err = NewDeadLetters(c.producer, dead, "").Copy(t.Context(), idemdlq.Filter{}, nil)
	require.NoError(t, err)
	assert.Len(t, logged.Lines("compacted"), 1)
	c.redrive("", 3)
	assert.Len(t, logged.Lines("compacted", "topic=prices"), 2)
}
