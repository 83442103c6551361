//go:build go1.25

package idemsqs

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/idem-go/idem/idemdlq"
	"github.com/stretchr/testify/require"
)

// list takes the queue itself for a dead-letter queue.
func (q *queue) list() (bodies []string, _ error) {
	for letter, err := range NewDeadLetters(q.client(), q.url, "").List(q.Context(), idemdlq.Filter{}) {
		if err != nil {
			return bodies, err
		}
		bodies = append(bodies, string(letter.Body))
	}
	return bodies, nil
}

func TestLookingIsRefusedIfItCountsForAPolicy(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.maxReceive = 1
		q.publish("a", "b")
		_, err := q.list()
		require.ErrorIs(t, err, idemdlq.ErrRefused)
		letters := NewDeadLetters(q.client(), q.url, deadURL)
		_, err = letters.Redrive(t.Context(), idemdlq.Filter{IDs: []string{"id-2"}}, nil)
		require.ErrorIs(t, err, idemdlq.ErrRefused)
		moved, err := letters.Redrive(t.Context(), idemdlq.Filter{Limit: 1}, nil)
		require.NoError(t, err)
		require.Equal(t, 1, moved)
		require.Zero(t, q.deliveries())
	})
}

func TestListSaysIfItIsIncomplete(t *testing.T) {
	for _, test := range []struct {
		queue          string
		stored, listed int
		want           error
	}{
		{"orders", 25, 25, nil},
		{"orders.fifo", 10, 10, nil},
		{"orders.fifo", 11, 10, idemdlq.ErrRefused},
	} {
		inBubble(t, test.queue, func(t *testing.T, q *queue) {
			q.publishGroup("ann", numbers(test.stored)...)
			bodies, err := q.list()
			require.ErrorIs(t, err, test.want)
			require.Equal(t, numbers(test.listed), bodies)
			require.Len(t, q.messages, test.stored)
			require.False(t, slices.ContainsFunc(q.messages, (*fakeMessage).inFlight))
		})
	}
}

func TestAListThatOutlastsTheVisibilityTimeoutEnds(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.publish(numbers(200)...)
		q.sqs.enRoute = func(_ context.Context, op string, _ request) {
			if op == "ReceiveMessage" {
				time.Sleep(15 * time.Second)
			}
		}
		bodies, err := q.list()
		require.ErrorIs(t, err, idemdlq.ErrRefused)
		require.Equal(t, numbers(140), bodies)
	})
}
