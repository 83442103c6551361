package adaptertest

import (
	"sync"
	"testing"
)

// simulated has the tests that have called Simulate.
var simulated sync.Map

// Simulate makes the suites of idemtest that are called with t run each check in a bubble of
// testing/synctest, with its setup and cleanup. A bubble around a whole suite won't do, since it can't
// have subtests. The broker must not use the network, so DeadLetterSetup.Via has to be nil.
func Simulate(t *testing.T) {
	simulated.Store(t, nil)
	t.Cleanup(func() { simulated.Delete(t) })
}

// Check runs check on t, which is suite or one of its subtests, in a bubble if suite has called Simulate.
func Check(suite, t *testing.T, check func(*testing.T)) {
	t.Helper()
	if _, ok := simulated.Load(suite); ok {
		InBubble(t, check)
	} else {
		check(t)
	}
}
