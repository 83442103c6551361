package idemamqp

import (
	"bytes"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const longAgo = "2020-01-02T03:04:05.678Z"

func (q *queue) list(opts ...DeadLettersOption) (letters []idemdlq.Letter) {
	q.Helper()
	for letter, err := range NewDeadLetters(dial, q.dead, "", opts...).List(q.Context(), idemdlq.Filter{}) {
		require.NoError(q, err)
		letters = append(letters, letter)
	}
	return letters
}

func letterIDs(letters []idemdlq.Letter) (ids []string) {
	for _, letter := range letters {
		ids = append(ids, letter.ID)
	}
	return ids
}

func TestLookingKeepsTheOrderOfDeadLetters(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	for name, q := range map[string]*queue{"classic": newQueue(t, "classic"), "quorum": newDeclaredQueue(t)} {
		all := ids(90)
		q.send("", q.dead, withIDs(all...)...)
		require.Equal(t, all, letterIDs(q.list()), name)
		moved, err := NewDeadLetters(dial, q.dead, q.name).Redrive(t.Context(), idemdlq.Filter{IDs: all[20:50]}, nil)
		require.NoError(t, err)
		assert.Equal(t, 30, moved)
		assert.Equal(t, slices.Concat(all[:20], all[50:]), letterIDs(q.list()), name)
	}
}

func TestAnEarlyEndOfListKeepsTheOrder(t *testing.T) {
	t.Parallel()
	q := newDeclaredQueue(t)
	q.send("", q.dead, withIDs(ids(10)...)...)
	q.list()
	for _, err := range NewDeadLetters(dial, q.dead, "").List(t.Context(), idemdlq.Filter{}) {
		require.NoError(t, err)
		break
	}
	assert.Equal(t, ids(10), letterIDs(q.list()))
}

func TestAQueueWithUnknownArgumentsIsListedOnlyOnTheUsersWord(t *testing.T) {
	t.Parallel()
	q := newWaitQueue(t, "classic", time.Hour)
	q.send("", q.dead, withIDs("a")...)
	_, err := NewDeadLetters(dial, q.dead, q.name).Redrive(t.Context(), idemdlq.Filter{Origin: q.name}, nil)
	require.ErrorIs(t, err, idemdlq.ErrRefused)
	require.ErrorContains(t, err, "AssumeNoDeliveryLimit")
	_, err = NewDeadLetters(dial, q.dead, "").Discard(t.Context(), idemdlq.Filter{IDs: []string{"a"}}, nil)
	require.ErrorIs(t, err, idemdlq.ErrRefused)
	assert.Len(t, q.list(AssumeNoDeliveryLimit()), 1)

	for _, invalid := range []*DeadLetters{NewDeadLetters(nil, q.dead, ""), NewDeadLetters(dial, "", "")} {
		require.ErrorIs(t, invalid.list(t.Context(), idemdlq.Filter{}, nil), idem.ErrInvalidOption)
	}
}

func TestTheBrokersDeadLettersAreDescribedAndSelectedWithoutAnID(t *testing.T) {
	t.Parallel()
	q := newDeclaredQueue(t)
	headers := amqp.Table{"n": int32(7), "raw": []byte("bytes"), "paid": true, "idem-origin": "inherited", deathTimeHeader: longAgo}
	q.send("", q.name, amqp.Publishing{Body: []byte("a"), Headers: headers}, amqp.Publishing{Body: []byte("b"), Headers: headers})
	stop := q.run(newBooks(t, reject).Receiver, dial)
	q.holds(q.dead, 2)
	require.NoError(t, stop())

	letter := q.list()[1]
	assert.Equal(t, []string{q.name, "rejected", ""}, []string{letter.Origin, letter.Error, letter.MessageID})
	assert.WithinDuration(t, time.Now(), letter.Time, time.Hour)
	assert.Equal(t, map[string]string{"n": "7", "raw": "bytes", "paid": "true"}, letter.Headers)
	moved, err := NewDeadLetters(dial, q.dead, q.name).Redrive(t.Context(), idemdlq.Filter{IDs: []string{letter.ID}}, nil)
	require.NoError(t, err)
	assert.Equal(t, 1, moved)
	assert.Equal(t, letter.Body, q.take(q.name, 1)[0].Body)
}

func TestTheBrokersDeadLettersShowTheirRouteAndKeepTheirID(t *testing.T) {
	t.Parallel()
	q := newQueue(t, "classic")
	keys := []string{q.name + ".paid", q.name + ".refunded"}
	for _, key := range keys {
		require.NoError(t, q.QueueBind(q.name, key, "amq.direct", false, nil))
		q.send("amq.direct", key, amqp.Publishing{Body: []byte("order 17")})
		msg, _, err := q.Get(q.name, false)
		require.NoError(t, err)
		require.NoError(t, msg.Reject(false))
	}
	q.holds(q.dead, len(keys))
	letters := q.list()
	for i, key := range keys {
		assert.Equal(t, map[string]string{"idem-exchange": "amq.direct", "idem-routing-key": key}, letters[i].Headers)
		assert.Equal(t, "sha256:4e7c19d920dec45c6bd7483f", letters[i].ID, "as in earlier releases")
	}
}

func TestADeadLetterHasTheTimeOfItsLatestRejection(t *testing.T) {
	t.Parallel()
	q, start := newDeclaredQueue(t), time.Now()
	q.send("", q.name, amqp.Publishing{MessageId: "a", Headers: amqp.Table{deathTimeHeader: longAgo}})
	q.run(newBooks(t, reject).Receiver, dial, WithDeclare())
	q.holds(q.dead, 1)
	letter := q.list()[0]
	assert.WithinRange(t, letter.Time, start, time.Now())
	assert.Empty(t, letter.Headers)
	assert.Equal(t, letter, q.list()[0])
}

func TestEachAckOfALongDiscardReachesAQuorumQueue(t *testing.T) {
	t.Parallel()
	for name, step := range map[string]int{"all": 1, "interleaved": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			q := newDeclaredQueue(t)
			q.send("", q.dead, withIDs(ids(testkit.ByTier(150, 500, 5000))...)...)
			var selected, kept, reported []idemdlq.Letter
			for i, letter := range q.list() {
				if i%step == 0 {
					selected = append(selected, letter)
				} else {
					kept = append(kept, letter)
				}
			}
			// This selects them all only if progress comes before the next match.
			isNext := func(l idemdlq.Letter) bool { return assert.ObjectsAreEqual(selected[len(reported)], l) }
			filter := idemdlq.Filter{Where: isNext, Limit: len(selected)}
			n, err := NewDeadLetters(dial, q.dead, "").Discard(t.Context(), filter, func(l idemdlq.Letter) { reported = append(reported, l) })
			require.NoError(t, err)
			require.Equal(t, len(selected), n)
			assert.Equal(t, selected, reported)
			assert.Equal(t, letterIDs(kept), letterIDs(q.list()))
		})
	}
}

func TestFailedRedrivesDoNotUseUpALowDeliveryLimit(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	q := newQueueWith(t, fullQueue())
	q.declareWith(q.dead, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 1})
	msgs := withIDs(ids(30)...)
	for i := range msgs {
		msgs[i].Headers = amqp.Table{"idem-origin": "orders", "idem-error": "no stock", deathTimeHeader: longAgo}
	}
	q.send("", q.dead, msgs...)
	for range 5 {
		_, err := Redrive(t.Context(), dial, q.dead, q.name)
		require.ErrorIs(t, err, errNacked)
	}
	q.holds(q.dead, 30)
	letters := q.list(AssumeNoDeliveryLimit())
	assert.ElementsMatch(t, ids(30), letterIDs(letters))
	for _, letter := range letters {
		assert.Equal(t, []string{"orders", "no stock", longAgo}, []string{letter.Origin, letter.Error, letter.Time.Format(time.RFC3339Nano)})
	}
}

// Below the limit the broker puts it back, so a new one would be a duplicate.
func TestARedriveThatIsCutPutsBackWhatItHasTakenOnlyAtTheDeliveryLimit(t *testing.T) {
	t.Parallel()
	for _, deliveries := range []int{1, defaultDeliveryLimit} {
		q := newQueueWith(t, nil)
		q.declareWith(q.dead, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": defaultDeliveryLimit})
		q.send("", q.dead, withIDs("a", "b")...)
		for range deliveries {
			q.list(AssumeNoDeliveryLimit())
		}
		proxy, dial := proxied(t)
		var gets atomic.Int32
		basicGet := []byte{0, 60, 0, 70}
		proxy.FailWhen(func(request []byte) bool { return bytes.Contains(request, basicGet) && gets.Add(1) == 2 }, testproxy.CutRequest)
		_, err := Redrive(t.Context(), dial, q.dead, q.name)
		require.Error(t, err)
		q.redrive(2)
	}
}

func TestADeadLetterStaysIfPuttingItBackFails(t *testing.T) {
	t.Parallel()
	q := newQueueWith(t, fullQueue())
	q.declareWith(q.dead, amqp.Table{"x-queue-type": "quorum"})
	q.send("", q.dead, withIDs("a")...)
	q.list(AssumeNoDeliveryLimit()) // uses up a delivery
	proxy, dial := proxied(t)
	publishToDead := append([]byte{0, 60, 0, 40, 0, 0, 0, byte(len(q.dead))}, q.dead...)
	proxy.FailWhen(func(request []byte) bool { return bytes.Contains(request, publishToDead) }, testproxy.CutRequest)
	_, err := Redrive(t.Context(), dial, q.dead, q.name)
	require.ErrorContains(t, err, "has used up")
	q.holds(q.dead, 1)
}

func TestADiscardThatIsCutReturnsAnError(t *testing.T) {
	t.Parallel()
	for name, method := range map[string][]byte{"at a get": {0, 60, 0, 70}, "at its last ack": {0, 60, 0, 80}} {
		q := newQueue(t, "classic")
		q.send("", q.dead, withIDs("a")...)
		proxy, dial := proxied(t)
		proxy.FailWhen(func(request []byte) bool { return bytes.Contains(request, method) }, testproxy.CutRequest)
		conn, err := dial()
		require.NoError(t, err)
		letters := NewDeadLetters(func() (*amqp.Connection, error) { return conn, nil }, q.dead, "")
		_, err = letters.Discard(t.Context(), idemdlq.Filter{IDs: []string{"a"}}, func(idemdlq.Letter) {
			testkit.Eventually(t, "the end of the connection", conn.IsClosed)
		})
		require.Error(t, err, name)
		require.NotErrorIs(t, err, idemdlq.ErrNotFound, name)
		q.holds(q.dead, 1)
	}
}

func TestASlowQuorumQueueIsNotTakenForEmpty(t *testing.T) {
	t.Parallel()
	q := newDeclaredQueue(t)
	q.send("", q.dead, withIDs("a", "b")...)
	proxy, dial := proxied(t)
	declareOK := append([]byte{0, 50, 0, 11, byte(len(q.dead))}, q.dead...)
	var counts atomic.Int32
	proxy.SetFilters(func() (requests, responses testproxy.Filter) {
		return func(data []byte) ([]byte, bool) { return data, false }, func(data []byte) ([]byte, bool) {
			if _, rest, found := bytes.Cut(data, declareOK); found && counts.Add(1) <= 2 {
				time.Sleep(250 * time.Millisecond) // the broker waits for the queue, and gives up
				clear(rest[:8])
			}
			return data, false
		}
	})
	moved, err := Redrive(t.Context(), dial, q.dead, q.name)
	require.NoError(t, err)
	assert.Equal(t, 2, moved)
}

func TestAMessageDoesNotInheritTheRouteOfARedrivenOne(t *testing.T) {
	t.Parallel()
	q, next := newDeclaredQueue(t), newQueueWith(t, nil)
	q.send("", q.dead, amqp.Publishing{Headers: amqp.Table{exchangeHeader: "events", routingKeyHeader: "order.paid"}})
	q.redrive(1)
	next.send("", next.name, amqp.Publishing{Headers: q.take(q.name, 1)[0].Headers})
	d, err := next.consumer(newBooks(t, nil).Receiver).next(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []string{"", next.name}, []string{d.Msg().Exchange, d.Msg().RoutingKey})
}

func TestAMessageKeepsItsRouteThroughADelayQueue(t *testing.T) {
	t.Parallel()
	q := newDeclaredQueue(t)
	delay := newQueueWith(t, amqp.Table{"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": q.name})
	q.send("", q.dead, amqp.Publishing{Headers: amqp.Table{exchangeHeader: "events", routingKeyHeader: "order.paid"}})
	_, err := Redrive(t.Context(), dial, q.dead, delay.name)
	require.NoError(t, err)
	d, err := q.consumer(newBooks(t, nil).Receiver).next(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []string{"events", "order.paid"}, []string{d.Msg().Exchange, d.Msg().RoutingKey})
}
