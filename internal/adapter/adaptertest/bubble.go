//go:build go1.25

package adaptertest

import (
	"testing"
	"testing/synctest"
)

// InBubble runs test in simulated time.
func InBubble(t *testing.T, test func(*testing.T)) { synctest.Test(t, test) }
