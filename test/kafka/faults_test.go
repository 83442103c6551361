//go:build slow

// Package kafka tests idemkafka, with the inbox and the outbox on PostgreSQL, while three brokers
// of Apache Kafka fail.
package kafka

import (
	"bufio"
	"context"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemkafka"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/kafkaserver"
	"github.com/idem-go/idem/internal/testkit"
)

func TestEachRecordRunsOnceAndInOrder(t *testing.T) {
	cluster := kafkaserver.Start(t, kafkaserver.Kafka44, brokers, "min.insync.replicas=2")
	for _, scenario := range []struct {
		name    string
		unclean bool // the topic allows unclean elections, so its log may lose records
		run     func(*world)
	}{
		{"a rolling restart", false, rollingRestart},
		{"a killed leader", false, killedLeader},
		{"a killed coordinator", false, killedCoordinator},
		{"too few replicas in sync", false, tooFewReplicas},
		{"an unclean election while the consumer runs", true, electionWhileRunning},
		{"an unclean election while the consumer is stopped", true, electionWhileStopped},
		{"the outbox across two killed leaders", false, outboxAndKilledLeaders},
		{"a group shared with Java", false, sharedWithJava},
	} {
		passed := t.Run(scenario.name, func(t *testing.T) {
			w := newWorld(t, cluster, scenario.unclean)
			scenario.run(w)
			w.send(total - w.sent)
			w.check()
		})
		if !passed {
			return // brokers may be down
		}
	}
}

func rollingRestart(w *world) {
	w.consume()
	w.consume()
	w.whileRecordsFlow(func() {
		for broker := range brokers {
			w.cluster.Stop(broker)
			w.awaitProgress()
			w.restart(broker)
		}
	})
}

func killedLeader(w *world) {
	w.consume()
	w.whileRecordsFlow(func() { w.failOver(w.leader) })
}

func killedCoordinator(w *world) {
	w.consume()
	w.consume()
	w.whileRecordsFlow(func() { w.failOver(w.coordinator) })
}

// tooFewReplicas leaves only the group's coordinator, which can store neither records nor commits.
func tooFewReplicas(w *world) {
	w.failing.Store(true)
	w.consume()
	w.whileRecordsFlow(func() {
		survivor := w.coordinator()
		second, third := (survivor+1)%brokers, (survivor+2)%brokers
		w.cluster.Stop(second)
		w.awaitProgress()
		w.cluster.Stop(third)
		failures := len(w.log.Lines("a commit has failed"))
		w.failing.Store(false) // so that there is something to commit
		testkit.Eventually(w.t, "a commit is to fail", func() bool { return len(w.log.Lines("a commit has failed")) > failures })
		w.restart(second, third)
	})
}

func electionWhileRunning(w *world) {
	w.consume()
	w.whileRecordsFlow(func() {
		leader, follower := w.stopFollower()
		w.awaitProgress()
		w.electUncleanly(leader, follower)
	})
	w.log.Await(w.t, "level=WARN", "an unclean election has cut the log")
}

// electionWhileStopped has the first record fail until after the election, so the group's commit
// lists later offsets as finished. The election gives some of those offsets to new records.
func electionWhileStopped(w *world) {
	w.failing.Store(true)
	stop := w.consume()
	w.send(500)
	leader, follower := w.stopFollower()
	w.send(500)
	w.awaitHandled(w.sent - 1)
	stop()
	w.electUncleanly(leader, follower)
	w.failing.Store(false)
	w.consume()
	w.awaitHandled(w.sent)
	testkit.Eventually(w.t, "the first record is to be committed", func() bool { return w.committed() > 0 })
}

func outboxAndKilledLeaders(w *world) {
	outbox := pgstore.New(w.openPool(4), pgstore.WithSchema(w.schema)).Outbox("shop")
	require.NoError(w.t, outbox.Migrate(w.t.Context()))
	relay := &idemoutbox.Relay{Store: outbox, Publisher: idemkafka.NewPublisher(w.connect()), Logger: w.log.Logger()}
	stop := testkit.Start(w.t, relay.Run)
	w.t.Cleanup(func() { require.NoError(w.t, stop()) })
	events, runner := outbox.Enqueuer(w.pool), w.runner
	w.produce = func(ctx context.Context, r *kgo.Record, done func(*kgo.Record, error)) {
		id := string(r.Value)
		_, err := idemstore.Do(ctx, runner, "shop", idem.IDAt(id, w.name), func(ctx context.Context) error {
			return events.Enqueue(ctx, idemoutbox.Message{Topic: r.Topic, Key: string(r.Key), Body: r.Value, Headers: map[string]string{"id": id}})
		})
		done(r, err)
	}
	w.consume()
	w.whileRecordsFlow(func() {
		w.failOver(w.leader)
		w.failOver(w.leader)
	})
}

// sharedWithJava moves the partitions to Java's console consumer and back. The test handles what
// Java prints, with the same inbox.
func sharedWithJava(w *world) {
	java := w.cluster.Version.Java(w.t, "org.apache.kafka.tools.consumer.ConsoleConsumer",
		"--bootstrap-server", strings.Join(w.cluster.Brokers, ","), "--topic", w.name, "--group", w.name, "--from-beginning")
	java.Stderr = w.log
	printed, err := java.StdoutPipe()
	require.NoError(w.t, err)
	var byJava atomic.Int64
	var stopJava func() error

	stop := w.consume()
	w.whileRecordsFlow(func() {
		require.NoError(w.t, java.Start())
		stopJava = testkit.Start(w.t, func(ctx context.Context) error {
			context.AfterFunc(ctx, func() { _ = java.Process.Signal(syscall.SIGTERM) })
			defer java.Wait()
			for lines := bufio.NewScanner(printed); lines.Scan(); byJava.Add(1) {
				id := lines.Text()
				_, err := idemstore.Do(context.WithoutCancel(ctx), w.runner, "billing", idem.IDAt(id, w.name),
					func(ctx context.Context) error { return w.write(ctx, id) })
				if err != nil {
					return err
				}
			}
			return nil
		})
		testkit.Eventually(w.t, "Java is to get records", func() bool { return byJava.Load() >= 100 })
		before := w.byRun.Load()
		testkit.Eventually(w.t, "Run is to get records beside Java", func() bool { return w.byRun.Load() >= before+100 })
		stop()
	})
	w.awaitHandled(w.sent) // Java doesn't wait for the test before it gives up a partition
	w.consume()
	require.NoError(w.t, stopJava())
}

func (w *world) partition() kadm.PartitionDetail {
	topics, err := w.admin.ListTopics(w.t.Context(), w.name)
	require.NoError(w.t, err)
	return topics[w.name].Partitions[0]
}

// leader and coordinator return a broker's id, which may be negative during an election.
func (w *world) leader() int { return int(w.partition().Leader) }

func (w *world) coordinator() int {
	found := w.admin.FindGroupCoordinators(w.t.Context(), w.name)[w.name]
	if found.Err != nil {
		return -1
	}
	return int(found.NodeID)
}

// failOver kills the broker that has a role, and restarts it once another has taken over.
func (w *world) failOver(role func() int) {
	killed := role()
	w.cluster.Kill(killed)
	testkit.Eventually(w.t, "another broker is to take over", func() bool { now := role(); return now >= 0 && now != killed })
	w.awaitProgress()
	w.restart(killed)
}

// stopFollower lets the only follower of a topic with unclean elections fall behind.
func (w *world) stopFollower() (leader, follower int) {
	p := w.partition()
	leader, follower = int(p.Leader), int(p.Replicas[0]+p.Replicas[1]-p.Leader)
	w.cluster.Stop(follower)
	return leader, follower
}

func (w *world) electUncleanly(leader, follower int) {
	w.cluster.Kill(leader)
	w.cluster.Restart(follower)
	testkit.Eventually(w.t, "the follower is to lead", func() bool { return w.leader() == follower })
	w.restart(leader)
}

// restart starts brokers, and waits until all replicas of the cluster are in sync.
func (w *world) restart(ids ...int) {
	for _, id := range ids {
		w.cluster.Restart(id)
	}
	testkit.Eventually(w.t, "all replicas are to be in sync", func() bool {
		topics, err := w.admin.ListTopicsWithInternal(w.t.Context())
		inSync := err == nil
		topics.EachPartition(func(p kadm.PartitionDetail) { inSync = inSync && len(p.ISR) == len(p.Replicas) })
		return inSync
	})
}
