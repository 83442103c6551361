package idemredis

import (
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
)

func TestSentAtIsTheTimeInTheEntrysID(t *testing.T) {
	s := newScene(t)
	src := s.source(time.Hour)
	sentAt := func(entryID string) time.Time {
		require.NoError(t, s.rdb.XAdd(t.Context(), &redis.XAddArgs{Stream: s.stream, ID: entryID, Values: []string{"order", entryID}}).Err())
		return s.next(src, entryID).SentAt()
	}
	require.Equal(t, time.UnixMilli(1700000000123), sentAt("1700000000123-4"))

	before := s.rdb.Time(t.Context()).Val().Truncate(time.Millisecond)
	require.WithinRange(t, sentAt("*"), before, s.rdb.Time(t.Context()).Val())

	require.Zero(t, sentAt("18446744073709551615-0"))
}
