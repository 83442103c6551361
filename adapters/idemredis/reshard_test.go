package idemredis

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

// node is a primary of a cluster.
type node struct {
	*redis.Client
	id string
}

// replicatedNode adds a replica to the node that has a key.
func (s *scene) replicatedNode(key string) node {
	primary, err := s.rdb.(*redis.ClusterClient).MasterForKey(s.Context(), key)
	require.NoError(s, err)
	s.addReplica(primary)
	return node{primary, primary.ClusterMyID(s.Context()).Val()}
}

// migrate moves a key to another node, which doesn't own the key's slot until handOver.
func (s *scene) migrate(key string, from, to node) (handOver func()) {
	slot := s.rdb.ClusterKeySlot(s.Context(), key).Val()
	setSlot := func(on node, state string, other node) {
		require.NoError(s, on.Do(s.Context(), "CLUSTER", "SETSLOT", slot, state, other.id).Err())
	}
	setSlot(to, "IMPORTING", from)
	setSlot(from, "MIGRATING", to)
	host, port, _ := net.SplitHostPort(to.Options().Addr)
	require.NoError(s, from.Migrate(s.Context(), host, port, key, 0, testkit.Patience).Err())
	return func() { setSlot(to, "NODE", to); setSlot(from, "NODE", to) }
}

func TestWaitFailsWhileASlotMigratesAndSucceedsAfterwards(t *testing.T) {
	t.Parallel()
	s := newCluster(t)
	a, b := s.replicatedNode(s.stream), s.replicatedNode(s.dead())
	s.reject("order", "redriven")
	s.publish("rejected")
	src := s.source(long)
	WithWait(1, ample)(src)
	d := s.next(src, "rejected")
	writes := func() []error {
		errs := NewPublisher(s.rdb).WithWait(1, ample).Publish(t.Context(), slices.Repeat([]idemoutbox.Message{{Topic: s.stream}}, 20))
		_, err := NewDeadLetters(s.rdb, s.dead(), s.stream).WithWait(1, ample).Redrive(t.Context(), idemdlq.Filter{}, nil)
		return append(errs, err, d.Reject(t.Context(), errHandler))
	}

	handOverStream, handOverDead := s.migrate(s.stream, a, b), s.migrate(s.dead(), b, a)
	for _, err := range writes() {
		require.ErrorContains(t, err, "migrating")
		require.False(t, idemoutbox.IsPermanent(err))
	}
	handOverStream()
	handOverDead()
	require.NoError(t, errors.Join(writes()...))
	require.Equal(t, 2+20+1, s.length(s.stream))
	require.Equal(t, []string{"rejected"}, s.deadLetters())
}

// Each event is relayed, rejected, redriven and then handled, while redis-cli moves both streams back and forth.
func TestAReshardLosesNothing(t *testing.T) {
	testkit.Slow(t)
	cli, s := testkit.Program(t, "redis-cli"), newCluster(t)
	s.stream = "{06S}" // in slot 0 with its dead letters, since a reshard takes a node's lowest slots
	require.NoError(t, s.rdb.XGroupCreateMkStream(t.Context(), s.stream, "billing", "0").Err())
	from, to := s.replicatedNode(s.stream), s.replicatedNode("a")
	// More keys in the slot make its migration outlast the client's redirects.
	require.NoError(t, s.rdb.Eval(t.Context(), "for i = 1, 30000 do redis.call('SET', KEYS[1]..i, '') end return 0", []string{s.stream}).Err())

	var sent testkit.List
	var handled sync.Map
	src := s.source(roomy)
	WithWait(1, ample)(src)
	s.consume(newReceiver(t, func(_ context.Context, d *Delivery) error {
		if d.firstID == d.Msg().ID {
			return errRejected
		}
		handled.Store(d.Header("order"), true)
		return nil
	}), src)
	repeat := func(step func(context.Context)) (stop func() error) {
		return testkit.Start(t, func(ctx context.Context) error {
			for tick := time.Tick(10 * time.Millisecond); ctx.Err() == nil; <-tick {
				step(ctx)
			}
			return nil
		})
	}
	repeat(func(ctx context.Context) { // the next redrive makes up for one that fails
		_, _ = NewDeadLetters(s.rdb, s.dead(), s.stream).WithWait(1, ample).Redrive(ctx, idemdlq.Filter{}, nil)
	})
	db := idemtest.NewDB()
	outbox := db.Outbox("events")
	relay := &idemoutbox.Relay{Store: outbox, Publisher: NewPublisher(s.rdb).WithWait(1, ample), Logger: slog.New(slog.DiscardHandler)}
	relay.PollInterval = 10 * time.Millisecond
	testkit.Start(t, relay.Run)
	stopSending := repeat(func(context.Context) {
		id := strconv.Itoa(len(sent.Items()))
		sent.Add(id)
		m := idemoutbox.Message{ID: id, Topic: s.stream, Headers: map[string]string{"order": id}}
		err := db.RunBatch(t.Context(), "shop", []idem.Identity{idem.ID(id)}, long, func(ctx context.Context, _ []bool) error {
			return outbox.Enqueuer().Enqueue(ctx, m)
		})
		assert.NoError(t, err)
	})

	for range 2 {
		out, err := exec.CommandContext(t.Context(), cli, "--cluster", "reshard", from.Options().Addr,
			"--cluster-from", from.id, "--cluster-to", to.id, "--cluster-slots", "1", "--cluster-yes").CombinedOutput()
		require.NoError(t, err, "%s", out)
		require.NoError(t, to.XLen(t.Context(), s.stream).Err(), "the stream has moved")
		from, to = to, from
	}
	require.NoError(t, stopSending())
	for _, id := range sent.Items() {
		testkit.Eventually(t, "event "+id+" is handled", func() bool { _, ok := handled.Load(id); return ok })
	}
	t.Logf("%d events", len(sent.Items()))
}
