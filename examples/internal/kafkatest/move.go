package kafkatest

import (
	"context"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/idem-go/idem/adapters/idemkafka"
	"github.com/idem-go/idem/examples/internal/billing"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

// TestPublisher tests an example's publisher, and that idemkafka's can take over its keys.
func TestPublisher(t *testing.T, open func(t *testing.T, broker string) idemoutbox.Publisher) {
	t.Parallel()
	idemtest.TestPublisher(t, func(t *testing.T) idemtest.PublisherSetup {
		topic := testkit.Name()
		w := newCluster(t, sharedBroker(t), 1, topic)
		if w.fake != nil {
			w.fake.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
				assert.EqualValues(t, -1, req.(*kmsg.ProduceRequest).Acks, "all replicas must confirm")
				return nil, nil, false
			})
		}
		consumer := w.connect(kgo.ConsumeTopics(topic))
		return idemtest.PublisherSetup{
			Publisher: open(t, w.broker),
			Topic:     topic,
			Receive: func(ctx context.Context) (idemoutbox.Message, error) {
				fetches := consumer.PollRecords(ctx, 1)
				if err := fetches.Err(); err != nil {
					return idemoutbox.Message{}, err
				}
				r := fetches.Records()[0]
				return idemoutbox.Message{ID: headers(r)[idemoutbox.IDHeader], Key: string(r.Key), Headers: headers(r), Body: r.Value}, nil
			},
			Refused: func(m idemoutbox.Message) idemoutbox.Message {
				m.Body = make([]byte, 2<<20)
				return m
			},
		}
	})
	t.Run("moving to idemkafka", func(t *testing.T) {
		partitioner := kgo.RecordPartitioner(kgo.StickyKeyPartitioner(kgo.SaramaCompatHasher(func(key []byte) uint32 {
			hash := fnv.New32a()
			hash.Write(key)
			return hash.Sum32()
		})))
		topic := testkit.Name()
		w, msgs := newCluster(t, sharedBroker(t), 12, topic), make([]idemoutbox.Message, 100)
		for i := range msgs {
			msgs[i] = idemoutbox.Message{ID: fmt.Sprint(i), Topic: topic, Key: fmt.Sprint("account ", i)}
		}
		for _, publisher := range []idemoutbox.Publisher{open(t, w.broker), idemkafka.NewPublisher(w.connect(partitioner))} {
			require.Equal(t, make([]error, len(msgs)), publisher.Publish(t.Context(), msgs))
		}
		places := make(map[string]bool)
		for _, r := range w.read(topic) {
			places[fmt.Sprint(r.Partition, " ", string(r.Key))] = true
		}
		require.Len(t, places, len(msgs), "each key has one partition")
	})
}

// testMove lets idemkafka join the service's group, and go on with its offsets and claims.
func (w *world) testMove(serve Serve) {
	testkit.Long(w.t) // the service learns of a rebalance with its next heartbeat
	w.produce(order("a", "ann", 1), order("b", "ann", 2))
	stopOld := w.start(serve)
	w.awaitOwed(3)
	old := w.group().Members[0].MemberID

	pool, err := pgxpool.New(w.t.Context(), w.databaseURL)
	require.NoError(w.t, err)
	w.t.Cleanup(pool.Close)
	var runs testkit.List
	runner := pgstore.New(pool, pgstore.WithSchema(w.schema)).InTx(pgx.TxOptions{})
	debit := func(_ context.Context, d *idemkafka.Delivery) error {
		runs.Add(d.Header("id"))
		return nil
	}
	fingerprint := func(d *idemkafka.Delivery) idemstore.Fingerprint {
		var o billing.Order
		assert.NoError(w.t, json.Unmarshal(d.Record().Value, &o))
		return o.Fingerprint()
	}
	w.start(func(ctx context.Context, broker, _ string) error {
		receiver := &idemkafka.Receiver{
			Handle:      idemstore.Inbox(runner, "billing", debit, idemstore.WithInboxFingerprint(fingerprint)),
			MaxAttempts: 5,
			Timeout:     10 * time.Second,
			Drain:       15 * time.Second,
		}
		clientOpts := []kgo.Opt{
			kgo.SeedBrokers(broker), kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"),
			kgo.Balancers(plainRange{kgo.RangeBalancer()}),
		}
		return idemkafka.Run(ctx, clientOpts, receiver, 8,
			idemkafka.WithIDFrom(idemid.Required(idemid.Header("id"))), idemkafka.WithDeadLetterTopic("orders.dead"))
	})
	testkit.Eventually(w.t, "both are to be members", func() bool {
		group := w.group()
		return group.State == "Stable" && len(group.Members) == 2
	})
	members := w.group().Members
	require.Contains(w.t, []string{members[0].MemberID, members[1].MemberID}, old, "the old leader must not have left")
	stopOld()

	w.produce(order("a", "ann", 1), order("b", "ann", 70), order("c", "ann", 4))
	testkit.Eventually(w.t, "all is to be committed", func() bool { return w.committed() == 5 })
	require.Equal(w.t, []string{"c"}, runs.Items())
	require.Len(w.t, w.read("orders.dead"), 1)
}

// plainRange is the range balancer with the first version of a member's metadata.
type plainRange struct{ kgo.GroupBalancer }

func (plainRange) JoinGroupMetadata(topics []string, _ map[string][]int32, _ int32) []byte {
	return (&kmsg.ConsumerMemberMetadata{Topics: topics}).AppendTo(nil)
}

func (w *world) group() kmsg.DescribeGroupsResponseGroup {
	resp, err := (&kmsg.DescribeGroupsRequest{Groups: []string{"billing"}}).RequestWith(w.t.Context(), w.client)
	require.NoError(w.t, err)
	return resp.Groups[0]
}
