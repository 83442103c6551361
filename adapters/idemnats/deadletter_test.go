package idemnats

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

func (q *queue) deadPrefix() string { return "dead." + q.name }

func (q *queue) createDeadLetters() (jetstream.Stream, Option) {
	q.Helper()
	dead, err := q.js.CreateStream(q.Context(), jetstream.StreamConfig{
		Name: q.name + "_DEAD", Subjects: []string{q.deadPrefix() + ".>"}, Storage: jetstream.MemoryStorage, AllowDirect: true,
	})
	require.NoError(q, err)
	q.Cleanup(func() { _ = q.js.DeleteStream(context.Background(), q.name+"_DEAD") })
	q.awaitStream(q.deadPrefix() + ".>")
	return dead, WithDeadLetterPrefix(q.deadPrefix())
}

func (q *queue) updateStream(stream jetstream.Stream, change func(*jetstream.StreamConfig)) {
	q.Helper()
	config := stream.CachedInfo().Config
	change(&config)
	_, err := q.js.UpdateStream(q.Context(), config)
	require.NoError(q, err)
}

func (q *queue) length(stream jetstream.Stream) int {
	q.Helper()
	info, err := stream.Info(q.Context())
	require.NoError(q, err)
	return int(info.State.Msgs)
}

func (q *queue) redrive(want int) {
	q.Helper()
	moved, err := Redrive(q.Context(), q.js, q.deadPrefix())
	require.NoError(q, err)
	require.Equal(q, want, moved)
}

func TestADeadLetterSaysWhy(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	dead, option := q.createDeadLetters()
	q.publishMsg(nats.Header{jetstream.MsgIDHeader: {"a"}, jetstream.ExpectedStreamHeader: {q.name}, "item": {"1", "2"}}, []byte("body"))
	require.NoError(t, q.next(q.source(option)).Reject(t.Context(), errors.New("card\ndeclined")))
	q.settled()
	letter, err := dead.GetMsg(t.Context(), 1)
	require.NoError(t, err)
	require.Equal(t, "body", string(letter.Data))
	require.Subset(t, letter.Header, nats.Header{
		"item": {"1", "2"}, "idem-msg-id": {"a"}, "idem-origin": {q.name + "/billing@1"}, "idem-deliveries": {"1"}, "idem-error": {"card declined"},
	})
}

func TestAMessageSurvivesManyRedrives(t *testing.T) {
	t.Parallel()
	const idSize, serverLimit = len("NATS/1.0\r\nNats-Msg-Id: a\r\n\r\n"), 1 << 20
	withID := nats.Header{jetstream.MsgIDHeader: {"a"}}
	for name, test := range map[string]struct {
		header           nats.Header
		size             int
		limit, deadLimit int32
		newID            bool
	}{
		"with an id":                      {header: withID, size: 1},
		"without an id":                   {size: 1},
		"that looks like a status":        {header: nats.Header{"Status": {"404"}}},
		"at the server's limit":           {header: withID, size: serverLimit - idSize},
		"at the stream's limit":           {header: withID, size: 500 - idSize, limit: 500, deadLimit: 500},
		"with room for part of the error": {header: withID, size: 300, limit: 500, deadLimit: 500},
		"without room for an id":          {size: 500, limit: 500, deadLimit: 500, newID: true},
		"with room only as a dead letter": {size: 500, limit: 500, newID: true},
	} {
		t.Run(name, func(t *testing.T) {
			q := newQueue(t)
			dead, option := q.createDeadLetters()
			q.updateStream(q.stream, func(c *jetstream.StreamConfig) { c.MaxMsgSize = test.limit })
			q.updateStream(dead, func(c *jetstream.StreamConfig) { c.MaxMsgSize = test.deadLimit })
			q.publishMsg(test.header, make([]byte, test.size))
			s := q.source(option)
			d := q.next(s)
			id := idOf(d)
			for range 3 {
				require.NoError(t, d.Reject(t.Context(), errors.New(strings.Repeat("long ", 500))))
				q.redrive(1)
				d = q.next(s)
				require.Len(t, d.Msg().Data(), test.size)
				require.Equal(t, test.newID, idOf(d) != id)
				require.Empty(t, d.Header("idem-error"))
			}
			q.redrive(0)
		})
	}
}

func TestRedriveKeepsWhatIsNotStored(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	dead, option := q.createDeadLetters()
	q.publish("a")
	require.NoError(t, q.next(q.source(option)).Reject(t.Context(), nil))
	require.NoError(t, q.js.DeleteStream(t.Context(), q.name))
	moved, err := Redrive(t.Context(), q.js, q.deadPrefix())
	require.ErrorIs(t, err, jetstream.ErrNoStreamResponse)
	require.Zero(t, moved)
	require.Equal(t, 1, q.length(dead))
}

func TestAStopMakesALastDeliveryADeadLetter(t *testing.T) {
	t.Parallel()
	q := newQueue(t, withMaxDeliver(1))
	dead, option := q.createDeadLetters()
	var ran testkit.List
	var logs testkit.Log
	stop := q.run(&Receiver{Handle: record(&ran, errHandler), Logger: logs.Logger()}, option)
	q.publish("a")
	testkit.Eventually(q, "the message runs", func() bool { return len(ran.Items()) > 0 })
	require.NoError(t, stop())
	require.Equal(t, 1, q.length(dead))
	require.Len(t, logs.Lines("ERROR", "is now a dead letter", "id=a"), 1)
}

func TestRunRefusesDeadLettersThatWouldNotBeKept(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	run := func(prefix string) error {
		return Run(t.Context(), q.js, q.name, consumerName, &Receiver{Handle: record(nil, nil)}, 1, WithDeadLetterPrefix(prefix))
	}
	require.ErrorIs(t, run(""), nats.ErrBadSubject)
	require.ErrorIs(t, run(q.deadPrefix()), jetstream.ErrStreamNotFound)
	q.updateStream(q.stream, func(c *jetstream.StreamConfig) { c.Subjects = []string{q.deadPrefix() + ".>"} })
	require.ErrorContains(t, run(q.deadPrefix()), "must be another stream")
	q = newQueue(t, func(c *jetstream.ConsumerConfig) { c.HeadersOnly = true })
	require.ErrorContains(t, run(q.deadPrefix()), "HeadersOnly")
}

func TestARedriveKeepsThePublishersHeaders(t *testing.T) {
	t.Parallel()
	for _, header := range []nats.Header{{"idem-id": {"order 7"}}, {"idem-id": {"order 7"}, jetstream.MsgIDHeader: {"a"}}} {
		q := newQueue(t)
		_, option := q.createDeadLetters()
		q.publishMsg(header, nil)
		s := q.source(option)
		first := q.next(s)
		require.NotEqual(t, "order 7", idOf(first))
		require.NoError(t, first.Reject(t.Context(), errHandler))
		q.redrive(1)
		second := q.next(s)
		require.Equal(t, header, second.Msg().Headers())
		require.Equal(t, idOf(first), idOf(second))
	}
}

func TestACancelledRedriveLeavesNoMessageInBothStreams(t *testing.T) {
	t.Parallel()
	q := newQueue(t)
	dead, option := q.createDeadLetters()
	s := q.source(option)
	for _, id := range []string{"a", "b"} {
		q.publish(id)
		require.NoError(t, q.next(s).Reject(t.Context(), errHandler))
	}
	ctx, cancel := context.WithCancel(t.Context())
	moved, err := Redrive(ctx, afterPublish{q.js, cancel}, q.deadPrefix())
	require.ErrorIs(t, err, context.Canceled)
	require.Equal(t, 1, moved)
	require.Equal(t, 1, q.length(dead))
}

// afterPublish calls a function after each publish.
type afterPublish struct {
	jetstream.JetStream
	then func()
}

func (js afterPublish) PublishMsg(ctx context.Context, msg *nats.Msg, opts ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	defer js.then()
	return js.JetStream.PublishMsg(ctx, msg, opts...)
}

func TestADeadLetterStreamThatEvictsIsWarnedOf(t *testing.T) {
	t.Parallel()
	for warnings, discard := range []jetstream.DiscardPolicy{jetstream.DiscardNew, jetstream.DiscardOld} {
		q := newQueue(t)
		dead, option := q.createDeadLetters()
		q.updateStream(dead, func(c *jetstream.StreamConfig) { c.MaxMsgs, c.Discard = 10, discard })
		var logs testkit.Log
		q.source(option, func(s *source) { s.logger = logs.Logger() })
		require.Len(t, logs.Lines("WARN", "DiscardNew"), warnings)
	}
}
