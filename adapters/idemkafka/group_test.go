package idemkafka

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

// has returns how many partitions a member has.
func (m *member) has() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.assigned)
}

// blocking is a handler that waits for release with one record.
func blocking(runs *runs, id string, entered chan<- struct{}, release <-chan struct{}) func(context.Context, *Delivery) error {
	return func(_ context.Context, d *Delivery) error {
		if runs.add(idOf(d)); idOf(d) == id {
			entered <- struct{}{}
			<-release
		}
		return nil
	}
}

func TestTheNextOwnerLeavesOutWhatIsSettled(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, first, second := newCluster(t, 1), runs{}, runs{}
		for i := range 20 {
			c.produce(0, fmt.Sprint("key", i), fmt.Sprint(i))
		}
		m := c.join()
		stop := m.consume(&Receiver{Group: ByKey, Handle: func(_ context.Context, d *Delivery) error {
			if first.add(idOf(d)); d.offset()%5 == 2 {
				return errHandler
			}
			return nil
		}})
		testkit.Eventually(t, "all are to run", func() bool {
			return !slices.ContainsFunc(ids("", 20), func(id string) bool { return first.of(id) == 0 })
		})
		stop()
		m.client.Close()
		assert.Equal(t, int64(2), c.committed(0).Offset)

		c.join().consume(&Receiver{Group: ByKey, Handle: second.handle})
		c.waitForCommit(0, 20)
		assert.ElementsMatch(t, []string{"2", "7", "12", "17"}, second.Items())
	})
}

func TestNothingIsLostWhenAMemberIsKilled(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, first, second := newCluster(t, 3), runs{}, runs{}
		wires := &wires{c: c}
		for i := range 300 {
			c.produce(int32(i%3), fmt.Sprint("key", i%30), fmt.Sprint(i))
		}
		c.joinWith([]kgo.Opt{wires.dialer(), kgo.SessionTimeout(2 * time.Second)}).consume(&Receiver{Group: ByKey, Drain: time.Nanosecond,
			Handle: func(ctx context.Context, d *Delivery) error {
				if d.offset() == 50 {
					<-ctx.Done() // in the middle of its work
					return ctx.Err()
				}
				return first.handle(ctx, d)
			}})
		for p := range int32(3) {
			c.waitForCommit(p, 50)
		}
		wires.refuse()

		c.join().consume(&Receiver{Group: ByKey, Handle: second.handle})
		for p := range int32(3) {
			c.waitForCommit(p, 100)
		}
		handled := make(map[string]bool)
		for _, id := range append(first.Items(), second.Items()...) {
			handled[id] = true
		}
		assert.Len(t, handled, 300)
		assert.LessOrEqual(t, len(second.Items()), 150, "what was committed doesn't run again")
	})
}

// A member that has lost its connection can't commit what it has handled. The next owner of the partition
// gets these records again, and leaves them out.
func TestMembersThatShareAGuardHandleARecordOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, runs, store := newCluster(t, 1), runs{}, idemstore.NewMemory()
		wires := &wires{c: c}
		c.produce(0, "", ids("", 100)...)
		sharedGuard := func() *idemstore.Guard {
			guard, err := idemstore.NewGuard(store, group)
			require.NoError(t, err)
			return guard
		}
		m := c.joinWith([]kgo.Opt{wires.dialer(), kgo.SessionTimeout(300 * time.Millisecond)})
		cut := make(chan struct{}) // the runs begin before it, since the member may notice it at once
		m.consume(&Receiver{Guard: sharedGuard(), Group: ByKey, Handle: func(ctx context.Context, d *Delivery) error {
			err := runs.handle(ctx, d)
			<-cut
			return err
		}})
		testkit.Eventually(t, "the first member is to handle records", func() bool { return len(runs.Items()) >= 10 })
		wires.refuse()
		close(cut)
		assert.LessOrEqual(t, c.committed(0).Offset, int64(0))

		c.join().consume(&Receiver{Guard: sharedGuard(), Handle: runs.handle})
		c.waitForCommit(0, 100)
		assert.ElementsMatch(t, ids("", 100), runs.Items())
		testkit.Eventually(t, "the first member is to give up its commit", func() bool { // or it would outlast the tests
			m.mu.Lock()
			defer m.mu.Unlock()
			return !m.committing
		})
	})
}

func TestConsumeOvercomesACutNetwork(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, runs := newCluster(t, 1), runs{}
		wires := &wires{c: c}
		m := c.joinWith([]kgo.Opt{wires.dialer()})
		m.consume(&Receiver{Guard: newGuard(t), Handle: runs.handle})
		for i := range 5 {
			c.produce(0, "", fmt.Sprint(i))
			testkit.Eventually(t, fmt.Sprintf("record %d is to run", i), func() bool { return runs.of(fmt.Sprint(i)) == 1 })
			wires.cut()
		}
		c.waitForCommit(0, 5)
		assert.Len(t, runs.Items(), 5)
	})
}

func TestOnlyLastingErrorsEndConsume(t *testing.T) {
	s, err := New(HeaderID("id"), WithLogger(slog.New(slog.DiscardHandler)))
	require.NoError(t, err)
	for _, err := range []error{
		&kgo.ErrDataLoss{}, &kgo.ErrGroupSession{Err: kerr.UnknownMemberID}, &kgo.ErrGroupSession{Err: io.EOF},
		kerr.NotLeaderForPartition, kerr.UnknownServerError, &net.OpError{Op: "dial", Err: io.EOF},
	} {
		s.report(topic, 0, err)
		require.NoError(t, s.err)
	}
	s.report(topic, 0, &kgo.ErrGroupSession{Err: fmt.Errorf("joining: %w", kerr.GroupAuthorizationFailed)})
	require.ErrorIs(t, s.err, kerr.GroupAuthorizationFailed)
}

func TestARebalanceWaitsForRunningHandlers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, first, second := newCluster(t, 2), runs{}, runs{}
		entered, release := make(chan struct{}, 2), make(chan struct{})
		c.produce(0, "", "a", "behind a")
		c.produce(1, "", "b", "behind b")
		one := c.join()
		one.revokeWait = testkit.Patience
		log := &testkit.Log{}
		r := &Receiver{Logger: warnings(log), Handle: func(_ context.Context, d *Delivery) error {
			if first.add(idOf(d)); d.offset() == 0 {
				entered <- struct{}{}
				<-release
			}
			return nil
		}}
		testkit.Start(t, func(ctx context.Context) error { return r.Consume(ctx, 16, one.Next) })
		<-entered
		<-entered
		two := c.join() // with a guard of its own, as in another process
		two.consume(&Receiver{Guard: newGuard(t), Handle: second.handle})
		testkit.Eventually(t, "the first member is to give up a partition", func() bool { return one.closing() })
		assert.Zero(t, two.has())
		close(release)
		c.waitForCommit(0, 2)
		c.waitForCommit(1, 2)
		assert.ElementsMatch(t, []string{"a", "b", "behind a", "behind b"}, append(first.Items(), second.Items()...))
		assert.Len(t, second.Items(), 1, "the record that hadn't begun")
		assert.Empty(t, log.Lines("was lost"), "the record that has run doesn't come again")
	})
}

func (m *member) closing() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.assigned {
		if p.closing {
			return true
		}
	}
	return false
}

// Its records have no ids, so only their offsets tell.
func TestARecordThatWasSettledWhileItsPartitionWasAwayDoesNotRunAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, runs := newCluster(t, 1), runs{}
		entered, release := make(chan struct{}, 2), make(chan struct{})
		c.produce(0, "", "first", "a", "last")
		m := c.join()
		m.consume(&Receiver{Handle: blocking(&runs, "a", entered, release)})
		<-entered
		c.waitForCommit(0, 1)
		lost := make(chan struct{})
		answer := func() { close(lost); <-release }
		c.ControlKey(int16(kmsg.JoinGroup), func(kmsg.Request) (kmsg.Response, error, bool) {
			c.DropControl()
			c.SleepControl(answer) // the member joins again only after the record is settled
			return nil, nil, false
		})
		c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Heartbeat}, TopLevel: true, Err: kerr.UnknownMemberID})
		<-lost
		close(release)
		c.waitForCommit(0, 3)
		assert.Equal(t, []string{"first", "a", "last"}, runs.Items())
	})
}

func TestMetadataThatTheBrokerRefusesGetsShorter(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const limit = 250
		c, runs, block := newCluster(t, 1), runs{}, make(chan struct{})
		c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: kerr.OffsetMetadataTooLarge, Count: -1, When: func(req kmsg.Request) bool {
			return len(*req.(*kmsg.OffsetCommitRequest).Topics[0].Partitions[0].Metadata) > limit
		}})
		for i := range 200 {
			c.produce(0, fmt.Sprint("key", i%2), fmt.Sprint(i))
		}
		m := c.join()
		m.maxMetadata = 2 * limit
		stop := m.consume(&Receiver{Group: ByKey, Handle: func(_ context.Context, d *Delivery) error {
			if runs.add(idOf(d)); d.offset()%2 == 0 {
				<-block
			}
			return nil
		}})
		testkit.Eventually(t, "one key is to be handled", func() bool { return len(runs.Items()) == 101 })
		testkit.Eventually(t, "what fits is to be committed", func() bool {
			p, ok := c.progress(0)
			return ok && len(p.settled) > 10
		})
		close(block)
		c.waitForCommit(0, 200)
		stop()
	})
}

func TestAGroupThatIsSetBackRunsAllAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, runs := newCluster(t, 1), runs{}
		c.produce(0, "", ids("a", 10)...)
		m := c.join()
		stop := m.consume(&Receiver{Handle: runs.handle})
		c.waitForCommit(0, 10)
		stop()
		m.client.Close()
		admin := c.client()
		req := kmsg.NewPtrOffsetCommitRequest()
		req.Group, req.Generation = group, -1
		req.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: topic, TopicID: c.TopicInfo(topic).TopicID,
			Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 4, LeaderEpoch: -1, Metadata: kmsg.StringPtr("")}}}}
		_, err := req.RequestWith(t.Context(), admin)
		require.NoError(t, err)
		require.Equal(t, int64(4), c.committed(0).Offset)
		c.join().consume(&Receiver{Guard: newGuard(t), Handle: runs.handle})
		c.waitForCommit(0, 10)
		assert.Equal(t, append(ids("a", 10), ids("a", 10)[4:]...), runs.Items())
	})
}

func TestATopicThatIsMadeAnewNeedsANewClient(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, runs, ended := newCluster(t, 1), runs{}, make(chan error)
		m := c.joinWith([]kgo.Opt{kgo.MetadataMaxAge(50 * time.Millisecond)})
		receiver := &Receiver{Handle: runs.handle}
		go func() { ended <- receiver.Consume(context.Background(), 1, m.Next) }()
		c.produce(0, "", ids("old", 5)...)
		c.waitForCommit(0, 5)
		require.NoError(t, c.DeleteTopic(topic))
		require.NoError(t, c.CreateTopic(topic, 1, nil))
		err := <-ended
		require.ErrorIs(t, err, kerr.UnknownTopicID)
		require.ErrorContains(t, err, "orders/0: the topic was deleted")
		m.client.Close()
		c.producer = c.client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DefaultProduceTopic(topic))
		c.produce(0, "", ids("new", 7)...)
		c.join().consume(&Receiver{Handle: runs.handle})
		c.waitForCommit(0, 7)
		assert.Equal(t, append(ids("old", 5), ids("new", 7)...), runs.Items())
	})
}

func TestAFailedCommitIsRepeated(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}})
		c.produce(0, "", "a")
		m := c.join()
		require.NoError(t, m.next().Ack(t.Context()))
		c.waitForCommit(0, 1)
	})
}

func TestMissingPermissionEndsConsume(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.JoinGroup}, TopLevel: true, Err: kerr.GroupAuthorizationFailed, Count: -1})
		receiver := &Receiver{Handle: (&runs{}).handle}
		require.ErrorIs(t, receiver.Consume(t.Context(), 1, c.join().Next), kerr.GroupAuthorizationFailed)
	})
}

func TestAClosedClientIsAnError(t *testing.T) {
	simulate(t, func(t *testing.T) {
		m := newCluster(t, 1).join()
		m.client.Close()
		_, err := m.Next(t.Context())
		require.ErrorIs(t, err, kgo.ErrClientClosed)
	})
}

func TestWrongUseIsRefused(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, err := range []error{
			second(New(nil)),
			second(New(HeaderID("id"), nil)),
			second(New(HeaderID("id"), WithDeadLetterTopic(""))),
		} {
			require.ErrorIs(t, err, idem.ErrInvalidOption)
		}
		c := newCluster(t, 1)
		client := func(opts ...kgo.Opt) { c.client(append([]kgo.Opt{kgo.ConsumerGroup(group)}, opts...)...) }
		for text, use := range map[string]func(s *Source){
			"no client was made": func(*Source) {},
			"two clients":        func(s *Source) { client(s.Opts()...); client(s.Opts()...) },
			"source's Opts last": func(s *Source) {
				client(append(s.Opts(), kgo.OnPartitionsRevoked(func(context.Context, *kgo.Client, map[string][]int32) {}))...)
			},
		} {
			s, err := New(HeaderID("id"))
			require.NoError(t, err)
			use(s)
			_, err = s.Next(t.Context())
			require.ErrorIs(t, err, idem.ErrInvalidOption)
			require.ErrorContains(t, err, text)
		}
		c.produce(0, "", "a")
		s, err := New(HeaderID("id"))
		require.NoError(t, err)
		_, err = s.Next(t.Context())
		require.Error(t, err)
		client(append(s.Opts(), kgo.ConsumeTopics(topic), kgo.ConsumerGroup("another"))...)
		_, err = s.Next(t.Context())
		require.NoError(t, err, "the client has been made since")
	})
}

func second(_ *Source, err error) error { return err }

// Members come and go while handlers run and fail. The members share nothing, as in different
// processes, and yet each record is handled once.
func TestRebalances(t *testing.T) {
	simulateEach(t, map[string][]kgo.Opt{
		"cooperative": nil,
		"eager":       {kgo.Balancers(kgo.RangeBalancer())},
		"server side": {kgo.ServerSideBalancer()},
	}, func(t *testing.T, opts []kgo.Opt) {
		const partitions, each = 6, 300
		c, done, attempts := newCluster(t, partitions, kfake.BrokerConfigs(map[string]string{"group.consumer.heartbeat.interval.ms": "50"})), runs{}, runs{}
		var produced []string
		for p := range int32(partitions) {
			for k := range 10 {
				list := ids(fmt.Sprint(p, "-", k, "-"), each/10)
				c.produce(p, fmt.Sprint("key", k), list...)
				produced = append(produced, list...)
			}
		}
		come := func() (leave func()) {
			m := c.joinWith(opts, WithRebalanceWait(testkit.Patience))
			stop := m.consume(&Receiver{Guard: newGuard(t), Group: ByKey, Handle: func(_ context.Context, d *Delivery) error {
				time.Sleep(30 * time.Millisecond) // so that the work outlasts the rebalances
				if attempts.add(idOf(d)) == 1 && d.offset()%20 == 7 {
					return errHandler
				}
				done.add(idOf(d))
				return nil
			}})
			testkit.Eventually(t, "the member is to get a partition", func() bool { return m.has() > 0 })
			return func() { stop(); m.client.Close() }
		}
		leave := []func(){come()}
		for range 3 {
			leave = append(leave, come())
			before := len(done.Items())
			testkit.Eventually(t, "the work is to go on", func() bool { return len(done.Items()) > min(before+100, len(produced)-1) })
			leave[0]()
			leave = leave[1:]
		}
		for p := range int32(partitions) {
			c.waitForCommit(p, each)
		}
		assert.ElementsMatch(t, produced, done.Items())
	})
}

// A commit is under way when the client is closed, and fails.
func TestClosingTheClientCommitsWhatIsSettled(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, asked, answer := newCluster(t, 1), make(chan struct{}), make(chan struct{})
		c.produce(0, "", "a")
		m := c.join()
		c.ControlKey(int16(kmsg.OffsetCommit), func(kmsg.Request) (kmsg.Response, error, bool) {
			c.DropControl()
			c.SleepControl(func() { close(asked); <-answer })
			return nil, errors.New("the connection is cut"), true
		})
		require.NoError(t, m.next().Ack(t.Context()))
		<-asked
		closed := make(chan struct{})
		go func() { m.client.Close(); close(closed) }()
		testkit.Eventually(t, "the client is to leave the group", func() bool { return m.closing() || m.has() == 0 })
		close(answer)
		<-closed
		assert.Equal(t, int64(1), c.committed(0).Offset)
	})
}
