//go:build go1.25

package history

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTheHistoryIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h History[int, string]
		for key := range 5 * Size {
			h.Save(key, "failed")
		}
		require.LessOrEqual(t, h.Len(), 2*Size)
		_, found := h.Load(4 * Size)
		require.True(t, found)
		time.Sleep(TTL)
		_, found = h.Load(4 * Size)
		require.False(t, found)
	})
}

func TestARecordThatIsNeverAskedForExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h History[int, string]
		h.Save(1, "never returns")
		time.Sleep(TTL / 2)
		h.Save(2, "returns late")
		time.Sleep(TTL / 2)
		_, found := h.Load(2)
		require.True(t, found)
		require.Equal(t, 1, h.Len())
		time.Sleep(TTL)
		h.Forget(3)
		require.Zero(t, h.Len())
	})
}
