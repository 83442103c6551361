package idemnats

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter/adaptertest"
	"github.com/idem-go/idem/internal/testkit"
)

func idOf(d *Delivery) string { return messageID(d.Msg()) }

func record(ran *testkit.List, result error) func(context.Context, *Delivery) error {
	return func(_ context.Context, d *Delivery) error {
		ran.Add(idOf(d))
		return result
	}
}

func TestRunKeepsWithinTheConsumersSettings(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*jetstream.ConsumerConfig){
		"MaxRequestBatch":    func(c *jetstream.ConsumerConfig) { c.MaxRequestBatch = 10 },
		"MaxRequestExpires":  func(c *jetstream.ConsumerConfig) { c.MaxRequestExpires = 500 * time.Millisecond },
		"MaxRequestMaxBytes": func(c *jetstream.ConsumerConfig) { c.MaxRequestMaxBytes = 500 },
		"MaxAckPending":      func(c *jetstream.ConsumerConfig) { c.MaxAckPending = 1 },
		"MaxWaiting":         func(c *jetstream.ConsumerConfig) { c.MaxWaiting = 1 },
		"an overflow group": func(c *jetstream.ConsumerConfig) {
			c.PriorityPolicy, c.PriorityGroups = jetstream.PriorityPolicyOverflow, []string{"jobs"}
		},
		"a pinned group": func(c *jetstream.ConsumerConfig) {
			c.PriorityPolicy, c.PriorityGroups = jetstream.PriorityPolicyPinned, []string{"jobs"}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			q := newQueue(t, change)
			if q.info().Config.PriorityPolicy != q.config.PriorityPolicy {
				t.Skip("priority groups need NATS 2.11")
			}
			var ran testkit.List
			var logs testkit.Log
			q.publishAll(adaptertest.IDs(50))
			q.runOn(connect(t), &Receiver{Handle: record(&ran, nil), Logger: logs.Logger()}, 16)
			q.settled()
			require.ElementsMatch(t, adaptertest.IDs(50), ran.Items())
			require.Empty(t, logs.Lines("WARN", "status 4"), "no request is refused")
		})
	}
}

func TestAMessageThatLooksLikeAStatusIsHandled(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	statuses := []string{"paid", "100", "404", "408", "409", "503"}
	for _, status := range statuses {
		q.publishMsg(nats.Header{"Status": {status}, jetstream.MsgIDHeader: {status}}, nil)
	}
	var ran testkit.List
	q.run(&Receiver{Handle: record(&ran, nil)})
	q.settled()
	require.ElementsMatch(t, statuses, ran.Items())
}

func TestRunNoticesADeletedConsumerWhileItsWorkersAreBusy(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	q := newQueue(t)
	q.publish("a")
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	r := &Receiver{Drain: time.Millisecond, Handle: func(ctx context.Context, _ *Delivery) error {
		assert.NoError(t, q.stream.DeleteConsumer(ctx, consumerName))
		<-ctx.Done()
		return nil
	}}
	require.ErrorIs(t, Run(ctx, q.js, q.name, consumerName, r, 1), jetstream.ErrConsumerNotFound)
}

func TestASlowHandlerKeepsAnEphemeralConsumerAlive(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	const threshold = shortWait
	q := newQueue(t, func(c *jetstream.ConsumerConfig) {
		c.Name, c.Durable, c.InactiveThreshold = consumerName, "", threshold
	})
	q.publishAll([]string{"slow", "next"})
	var ran testkit.List
	q.runOn(q.js, &Receiver{Handle: func(_ context.Context, d *Delivery) error {
		if ran.Add(idOf(d)) == 1 {
			time.Sleep(pastShortWait) // the work outlasts the threshold
		}
		return nil
	}}, 1)
	testkit.Eventually(q, "both messages run", func() bool { return len(ran.Items()) == 2 })
}

func TestRunFollowsAShorterAckWait(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	const ackWait = shortWait + watchInterval // Run notices it only then
	q := newQueue(t)
	r := &Receiver{Handle: func(context.Context, *Delivery) error { time.Sleep(ackWait + time.Second); return nil }}
	q.run(r)
	testkit.Eventually(q, "Run consumes", func() bool { return r.Status().Consuming })
	q.config.AckWait = ackWait
	q.configure(q.config)
	q.publish("a")
	q.settled()
	require.EqualValues(t, 1, q.info().Delivered.Consumer, "deliveries")
}

func TestFetchedMessagesAreExtended(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	q := newQueue(t, withAckWait(shortWait))
	q.publish("a")
	s := q.source()
	<-s.idle
	s.fetch(s.request(idem.Capacity{}))
	ctx, cancel := context.WithTimeout(t.Context(), pastShortWait)
	defer cancel()
	_, err := q.source().next(ctx)
	require.ErrorIs(t, err, context.DeadlineExceeded, "another replica gets nothing")
	require.False(t, q.next(s).Lost())
}

func TestALateLastDeliveryRuns(t *testing.T) {
	t.Parallel()
	q := newQueue(t, withMaxDeliver(1))
	q.publish("a")
	d := q.next(q.source())
	d.deadline.Expire()
	var ran testkit.List
	require.NoError(t, (&Receiver{Handle: record(&ran, nil)}).Receive(t.Context(), d))
	require.Equal(t, []string{"a"}, ran.Items())
}

func TestAnExtensionThatASilentServerMissesIsLogged(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	q := newQueue(t, withAckWait(shortWait))
	proxy, js := q.connectByProxy()
	var ran testkit.List
	var logs testkit.Log
	r := &Receiver{Handle: record(&ran, errHandler), Logger: logs.Logger()}
	r.Backoff = func(int) time.Duration { return time.Hour } // a retry that finds the message lost cancels the extension
	q.runOn(js, r, 4)
	q.publish("a")
	testkit.Eventually(q, "the message runs", func() bool { return len(ran.Items()) > 0 })
	proxy.Freeze()
	logs.Await(t, "WARN", "extending")
	logs.Await(t, "WARN", errNoResponse.Error())
	require.False(t, r.Status().Consuming)
	proxy.Restore()
	testkit.Eventually(q, "Run consumes again", func() bool { return r.Status().Consuming })
}

func TestAStopKeepsTheOrderOfRedeliveriesThatItHasNotFetched(t *testing.T) {
	t.Parallel()
	q, ids := newQueue(t), adaptertest.IDs(10)
	q.publishAll(ids)
	var ran testkit.List
	group := func(*Delivery) string { return "customer" }
	for _, fetched := range []int{10, 3} {
		ctx, stop := context.WithCancel(t.Context())
		r := &Receiver{Group: group, MaxUnsettled: fetched, Handle: func(_ context.Context, d *Delivery) error {
			assert.Eventually(t, func() bool { return d.source.held.Load() >= int64(fetched) }, testkit.Patience, time.Millisecond)
			ran.Add(idOf(d))
			stop()
			return nil
		}}
		require.NoError(t, Run(ctx, q.js, q.name, consumerName, r, fetched))
	}
	q.run(&Receiver{Group: group, Handle: record(&ran, nil)})
	q.settled()
	require.Equal(t, ids, ran.Items())
}

func TestTheOutcomePostponeIsWarnedOf(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	var logs testkit.Log
	q.run(&Receiver{Handle: record(new(testkit.List), idem.WithOutcome(nil, idem.Postpone)), Logger: logs.Logger()})
	q.publish("a")
	q.settled()
	require.Len(t, logs.Lines("WARN", "Delivery.Postpone", "id=a"), 1)
}

func TestPullSubject(t *testing.T) {
	t.Parallel()
	conn, consumer := connect(t).Conn(), &jetstream.ConsumerInfo{Stream: "S", Name: "c"}
	js, err := jetstream.NewWithDomain(conn, "hub")
	require.NoError(t, err)
	require.Equal(t, "$JS.hub.API.CONSUMER.MSG.NEXT.S.c", consumerSubject(js, "MSG.NEXT", consumer))
	for _, prefix := range []string{"imported", "imported."} {
		js, err = jetstream.NewWithAPIPrefix(conn, prefix)
		require.NoError(t, err)
		require.Equal(t, "imported.CONSUMER.MSG.NEXT.S.c", consumerSubject(js, "MSG.NEXT", consumer))
	}
}

func TestNewDeliveryShowsWhatTheHandlerDid(t *testing.T) {
	t.Parallel()
	for want, settle := range map[idem.Outcome]func(*Delivery) error{
		idem.Ack:     func(d *Delivery) error { return d.Msg().DoubleAck(t.Context()) },
		idem.Requeue: func(d *Delivery) error { return d.Postpone(t.Context(), time.Hour) },
		idem.Reject:  func(d *Delivery) error { return d.Reject(t.Context(), errHandler) },
	} {
		d := NewDelivery("ORDERS", consumerName, &nats.Msg{})
		require.NoError(t, settle(d))
		require.ErrorIs(t, d.Msg().Ack(), jetstream.ErrMsgAlreadyAckd)
		require.Equal(t, want, d.Settled())
	}
}

func TestAPausedConsumerIsNotConsuming(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	until := time.Now().Add(time.Hour)
	q := newQueue(t, func(c *jetstream.ConsumerConfig) { c.PauseUntil = &until })
	if !q.info().Paused {
		t.Skip("pausing needs NATS 2.11")
	}
	var logs testkit.Log
	r := &Receiver{Handle: record(new(testkit.List), nil), Logger: logs.Logger()}
	q.run(r)
	logs.Await(t, "WARN", "is paused")
	testkit.Eventually(q, "the pause shows", func() bool { return !r.Status().Consuming })
	_, err := q.stream.ResumeConsumer(t.Context(), consumerName)
	require.NoError(t, err)
	testkit.Eventually(q, "Run consumes again", func() bool { return r.Status().Consuming })
}

func TestAnOutageDoesNotUseUpMaxDeliver(t *testing.T) {
	t.Parallel()
	q := newQueue(t, withMaxDeliver(2))
	q.publish("a")
	var ran testkit.List
	r := &Receiver{HoldTimeout: time.Millisecond, Handle: func(_ context.Context, d *Delivery) error {
		assert.False(t, d.Last())
		ran.Add(idOf(d))
		return idem.Transient(errHandler)
	}}
	stop := q.run(r, func(s *source) { s.delay = time.Millisecond })
	testkit.Eventually(q, "the message is retried", func() bool { return len(ran.Items()) >= 3 })
	require.NoError(t, stop())
	require.EqualValues(t, 2, q.next(q.source()).meta.NumDelivered, "the message survives a restart during the outage")
}

func TestAStopUnpinsOnlyItsOwnClient(t *testing.T) {
	t.Parallel()
	q := newQueue(t, func(c *jetstream.ConsumerConfig) {
		c.PriorityPolicy, c.PriorityGroups, c.PinnedTTL = jetstream.PriorityPolicyPinned, []string{"jobs"}, time.Hour
	})
	if q.info().Config.PriorityPolicy != q.config.PriorityPolicy {
		t.Skip("priority groups need NATS 2.11")
	}
	former := q.source()
	former.pinID = "expired"
	for _, js := range []jetstream.JetStream{q.js, wrap(q.js), q.js} {
		stop := q.runOn(js, &Receiver{Handle: succeed}, 1)
		q.publish("")
		q.settled()
		require.NoError(t, former.unpin(t.Context()))
		require.NotEmpty(t, q.info().PriorityGroups[0].PinnedClientID)
		require.NoError(t, stop())
		require.Empty(t, q.info().PriorityGroups[0].PinnedClientID)
	}
}
