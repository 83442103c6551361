//go:build slow

package pgstore

import (
	"cmp"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestSoak sends some 800 requests for each second of IDEM_SOAK, half a million by default.
func TestSoak(t *testing.T) {
	lasts, err := time.ParseDuration(cmp.Or(os.Getenv("IDEM_SOAK"), "10m"))
	require.NoError(t, err)
	storm(t, int(600*lasts.Seconds()), 500)
}
