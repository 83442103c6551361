package idemamqp

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// ids returns n ids in alphabetical order.
func ids(n int) []string {
	list := make([]string, n)
	for i := range list {
		list[i] = fmt.Sprintf("m%03d", i)
	}
	return list
}

// A wait queue is the usual way to try again later: reject, rest, and back. Of two copies of a
// message, only one may be charged, whichever way the first one takes.
func TestTwoCopiesAreHandledOnceThoughOneWasInAWaitQueue(t *testing.T) {
	t.Parallel()
	for _, kind := range kinds {
		q := newWaitQueue(t, kind, 50*time.Millisecond)
		b := newBooks(t, func(_ *Delivery, run int) error {
			if run == 1 {
				return idem.WithOutcome(errHandler, idem.Reject)
			}
			return nil
		})
		q.publish("a", "a")
		stop := q.run(b.Receiver, dial)
		testkit.Eventually(q, "copy skipped", func() bool { return b.result(idem.Skipped) == 1 })
		require.NoError(t, stop())
		q.empty()
		assert.Equal(t, 1, b.result(idem.Rejected))
		b.once(t, b.handled)
	}
}

// Acks that go together name only the last message. They must not take others with them.
func TestOnlySettledMessagesLeaveTheQueue(t *testing.T) {
	t.Parallel()
	const messages = 200
	q := newQueue(t, "classic")
	b := newBooks(t, nil)
	c := q.consumer(b.Receiver, WithPrefetch(messages))
	q.publish(ids(messages)...)
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	left := ids(messages)
	for len(left) > 0 {
		taken := make(map[string]*Delivery)
		for range left {
			d, err := c.next(ctx)
			require.NoError(t, err)
			taken[d.Msg().MessageId] = d
		}
		assert.ElementsMatch(t, left, slices.Collect(maps.Keys(taken)))
		left = left[:0]
		for id, d := range taken { // in random order
			switch rand.N(6) {
			case 0:
				left = append(left, id)
			case 1:
				require.NoError(t, d.Reject(ctx, errHandler))
			default:
				require.NoError(t, d.Ack(ctx))
			}
		}
		c.disconnect()
	}
	q.empty()
	assert.False(t, b.hasLogged("PRECONDITION_FAILED"))
}

// The connection is cut again and again, under handlers that fail now and then.
func TestNothingIsLostOrHandledTwiceWhenTheConnectionIsCut(t *testing.T) {
	t.Parallel()
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			const messages, cuts = 200, 4
			q := newQueue(t, kind)
			l := &line{}
			b := newBooks(t, func(*Delivery, int) error {
				time.Sleep(rand.N(5 * time.Millisecond)) // the work
				if rand.N(5) == 0 {
					return errHandler
				}
				return nil
			})
			q.publish(ids(messages)...)
			q.publish(ids(messages / 10)...)
			stop := q.run(b.Receiver, l.dial)
			for i := range cuts {
				testkit.Eventually(q, "progress", func() bool { return b.result(idem.Handled) > i*messages/cuts })
				_ = l.latest().Close()
			}
			testkit.Eventually(q, "all messages handled", b.has(b.handled, messages))
			require.NoError(t, stop())
			b.once(t, b.handled)
			assert.NotRegexp(t, `idem: (ack|requeue|reject) failed`, b.log.String())
		})
	}
}
