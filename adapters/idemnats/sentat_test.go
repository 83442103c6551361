package idemnats

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSentAtIsWhenTheStreamStoredTheMessage(t *testing.T) {
	q := newQueue(t)
	q.publish("a")
	stored, err := q.stream.GetMsg(t.Context(), 1)
	require.NoError(t, err)
	require.Equal(t, stored.Time.UTC(), q.next(q.source()).SentAt().UTC())
}
