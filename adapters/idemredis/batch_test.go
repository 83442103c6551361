package idemredis

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/adapter/adaptertest"
)

func TestOneCallReadsOrClaimsManyEntries(t *testing.T) {
	s := newScene(t)
	s.publish(adaptertest.IDs(10)...)
	for deliveries := range int64(3) { // a read, and two claims
		src := s.source(long)
		require.NoError(t, src.fetch(t.Context(), 8, maxCall))
		require.Equal(t, 8, src.fetched.Len())
		require.Len(t, s.pending(), 8)
		require.Equal(t, deliveries+1, s.pending()[7].RetryCount)
		src.requeueFetched()
	}
}

func TestAFetchIsLimitedByItsBytes(t *testing.T) {
	s := newScene(t)
	for range 8 + 9 {
		s.add("body", strings.Repeat("x", 900_000))
	}
	s.publish(adaptertest.IDs(9 + 18 + 37 + 50)...)
	src := s.source(long)
	var entries []string
	fetch := func(want int) {
		require.NoError(t, src.fetch(t.Context(), 50, maxCall))
		require.Equal(t, want, src.fetched.Len())
		for _, d := range src.fetched.Drain() {
			entries = append(entries, d.msg.ID)
		}
	}
	for _, want := range []int{8, 9, 9, 18, 37, 50} { // by a guess, twice by large entries, and then by small ones
		fetch(want)
	}

	read := entries
	s.claimElsewhere()
	entries, src.claimAt = nil, time.Time{}
	for _, want := range []int{10, 50, 50, 21} { // a claim goes by its own entries, although small ones came last
		fetch(want)
	}
	require.Equal(t, read, entries)
}

func TestEachUpdateOfABatchHasItsOwnResult(t *testing.T) {
	s := newScene(t)
	s.publish(adaptertest.IDs(5)...)
	src := s.source(long)
	require.NoError(t, src.fetch(t.Context(), 5, maxCall))
	var updates []update
	for _, d := range src.fetched.Drain() {
		updates = append(updates, update{entry: d.msg.ID, count: d.count, ack: len(updates) < 2})
	}
	require.NoError(t, s.rdb.Do(t.Context(), "XCLAIM", s.stream, "billing", "another", 0, updates[0].entry).Err())
	require.NoError(t, s.rdb.XDel(t.Context(), s.stream, updates[2].entry).Err())
	require.NoError(t, s.rdb.XAck(t.Context(), s.stream, "billing", updates[3].entry).Err())
	results, err := src.sendUpdates(t.Context(), updates)
	require.NoError(t, err)
	for i, want := range []error{errClaimed, nil, errDeleted, errGone, nil} {
		require.Equal(t, want, results[i].Err, "update %d", i)
	}
	require.Len(t, s.pending(), 2, "the claimed and the extended")
}
