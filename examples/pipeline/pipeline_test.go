//go:build slow

package main

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMain(m *testing.M) {
	if os.Getenv(modeVariable) != "" { // a trial has started this binary as a service
		main()
		return
	}
	os.Exit(m.Run())
}

const testKills = 9

func TestTheOutboxLosesAndDoublesNothing(t *testing.T) {
	t.Parallel()
	result, err := runTrial(t.Context(), withOutbox, testKills)
	require.NoError(t, err)
	require.Equal(t, tally{booked: testKills * ordersPerKill}, result)
}

func TestPublishingAfterTheCommitLosesEvents(t *testing.T) {
	t.Parallel()
	for range 10 { // a trial's kills may all miss the gap after a commit
		result, err := runTrial(t.Context(), withoutOutbox, testKills)
		require.NoError(t, err)
		require.Zero(t, result.doubled)
		if result.lost > 0 {
			return
		}
	}
	t.Fatal("no event was lost")
}
