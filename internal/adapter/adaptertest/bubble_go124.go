//go:build !go1.25

package adaptertest

import "testing"

// InBubble runs test in real time, since Go 1.24 has no testing/synctest.
func InBubble(t *testing.T, test func(*testing.T)) { test(t) }
