//go:build !go1.25

package adaptertest

import "testing"

// InBubble runs test in real time, since Go 1.24 has no testing/synctest. That takes minutes, so
// -short skips it.
func InBubble(t *testing.T, test func(*testing.T)) {
	if testing.Short() {
		t.Skip("long: Go 1.24 has no simulated time")
	}
	test(t)
}
