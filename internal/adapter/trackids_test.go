package adapter_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/internal/adapter"
)

func TestTrackIDsNamesThoseThatMovedNothing(t *testing.T) {
	moveOne := func(filter idemdlq.Filter) error {
		progress, notFound := adapter.TrackIDs(filter, nil)
		progress(idemdlq.Letter{ID: "0@1", MessageID: "a"})
		return notFound()
	}
	ids := []string{"0@1", "a", "b", "c"}
	require.ErrorContains(t, moveOne(idemdlq.Filter{IDs: ids}), `["b" "c"]`)
	require.NoError(t, moveOne(idemdlq.Filter{IDs: ids[:2]}))
	require.NoError(t, moveOne(idemdlq.Filter{IDs: ids, Limit: 1}))
	require.NoError(t, moveOne(idemdlq.Filter{}))
}
