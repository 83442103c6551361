package adapter

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAByteLimitFallsAtOnceAndAtMostDoubles(t *testing.T) {
	var limit ByteLimit
	for i, step := range []struct {
		received []int
		want     int
	}{
		{nil, 8}, // by the first guess
		{[]int{1 << 20, 3 << 20}, 4},
		{nil, 4},
		{[]int{0}, 8},
		{[]int{0}, 10},
		{[]int{2 * MaxFetchBytes}, 1},
	} {
		for _, bytes := range step.received {
			limit.Received(bytes)
		}
		require.Equal(t, step.want, limit.Fit(10, 1<<20), "step %d", i)
	}
}
