package idemnats

import (
	"cmp"
	"os"
	"testing"
	"time"

	"github.com/idem-go/idem/internal/testkit"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
)

// newClusterQueue is newQueue on the NATS 2.10 cluster of scripts/servers, if there is one.
func newClusterQueue(t testing.TB) *queue {
	t.Helper()
	return newQueueOn(t, connectTo(t, cmp.Or(os.Getenv("IDEM_NATS_CLUSTER_URL"), testkit.NATS.URL())), testkit.Name())
}

// awaitStream and awaitConsumer wait for a cluster's leader, which may learn of a new stream or
// consumer after the server that has confirmed it.
func (q *queue) awaitStream(subject string) {
	testkit.Eventually(q, "the leader knows the stream", func() bool {
		_, err := q.js.StreamNameBySubject(q.Context(), subject)
		return err == nil
	})
}

func (q *queue) awaitConsumer(want string) {
	testkit.Eventually(q, "the leader knows the consumer", func() (known bool) {
		for name := range q.stream.ConsumerNames(q.Context()).Name() {
			known = known || name == want
		}
		return known
	})
}

// limit replaces a stream by one that refuses more than maxMsgs messages. In a cluster that has three
// replicas, with which NATS 2.10 remembers the ids of refused messages for the duplicate window.
func (q *queue) limit(stream jetstream.Stream, maxMsgs int64, window time.Duration) (lift func()) {
	q.Helper()
	config := stream.CachedInfo().Config
	config.MaxMsgs, config.Discard, config.Duplicates = maxMsgs, jetstream.DiscardNew, window
	if q.js.Conn().ConnectedClusterName() != "" {
		config.Replicas = 3
	}
	require.NoError(q, q.js.DeleteStream(q.Context(), config.Name))
	testkit.Eventually(q, "the stream is created", func() bool { // a new cluster may not know all its servers yet
		var err error
		stream, err = q.js.CreateStream(q.Context(), config)
		return err == nil
	})
	q.awaitStream(config.Subjects[0])
	return func() { q.updateStream(stream, func(c *jetstream.StreamConfig) { c.MaxMsgs = -1 }) }
}

// newReplicatedQueue is newClusterQueue with three replicas, if there is a cluster.
func newReplicatedQueue(t testing.TB) (q *queue, replicas int) {
	q = newClusterQueue(t)
	q.limit(q.stream, -1, time.Minute)
	q.configure(q.config)
	info, err := q.stream.Info(t.Context())
	require.NoError(t, err)
	return q, info.Config.Replicas
}

func TestRunWarnsIfOnlyTheDeadLettersAreUnreplicated(t *testing.T) {
	t.Parallel()
	q, replicas := newReplicatedQueue(t)
	dead, withDeadLetters := q.createDeadLetters()
	warns := func() bool {
		var logs testkit.Log
		q.source(withDeadLetters, func(s *source) { s.logger = logs.Logger() })
		return len(logs.Lines("WARN", "isn't replicated")) > 0
	}
	require.Equal(t, replicas > 1, warns())
	q.limit(dead, -1, time.Minute) // which replicates it
	require.False(t, warns())
}
