package idemtest

import (
	"testing"

	"github.com/idem-go/idem/internal/adapter/adaptertest"
)

// namedCheck is a subtest of a suite. C is its view of what is tested.
type namedCheck[C any] struct {
	name string
	run  func(C)
}

// runInTurn runs each check as a subtest, on what open returns.
func runInTurn[C any](suite *testing.T, open func(*testing.T) C, checks []namedCheck[C]) {
	for _, check := range checks {
		suite.Run(check.name, func(t *testing.T) {
			adaptertest.Check(suite, t, func(t *testing.T) { check.run(open(t)) })
		})
	}
}

// runInParallel is runInTurn with parallel subtests.
func runInParallel[C any](suite *testing.T, open func(*testing.T) C, checks []namedCheck[C]) {
	for _, check := range checks {
		suite.Run(check.name, func(t *testing.T) {
			t.Parallel()
			adaptertest.Check(suite, t, func(t *testing.T) { check.run(open(t)) })
		})
	}
}

// ifShort returns less under go test -short, and else full.
func ifShort[T any](less, full T) T {
	if testing.Short() {
		return less
	}
	return full
}
