package idem_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemtest"
)

func TestTheThreeCallsOfTheReadmeAreARightLoop(t *testing.T) {
	idemtest.TestLoop(t, func(t testing.TB, work func(context.Context) error) func(context.Context, string) bool {
		guard, err := idem.NewGenerational()
		require.NoError(t, err)
		return func(ctx context.Context, id string) bool {
			return deliver(ctx, guard, id, func() error { return work(ctx) }) == idem.Ack
		}
	})
}

// Earlier releases printed this loop, and users have it under TestLoop.
func TestALoopThatRequeuesOnInFlightStillPasses(t *testing.T) {
	idemtest.TestLoop(t, func(t testing.TB, work func(context.Context) error) func(context.Context, string) bool {
		guard, err := idem.NewGenerational()
		require.NoError(t, err)
		return func(ctx context.Context, id string) bool {
			claim, state := guard.TryBegin(ctx, idem.IDAt(id, "orders"))
			if state != idem.Begun {
				return state == idem.Completed
			}
			defer guard.Release(ctx, claim)
			if work(ctx) != nil {
				return false
			}
			guard.Complete(ctx, claim)
			return true
		}
	})
}

func TestDoIsARightLoop(t *testing.T) {
	idemtest.TestLoop(t, func(t testing.TB, work func(context.Context) error) func(context.Context, string) bool {
		guard, err := idem.NewGenerational()
		require.NoError(t, err)
		return func(ctx context.Context, id string) bool {
			_, err := idem.Do(ctx, guard, idem.IDAt(id, "orders"), work)
			return err == nil
		}
	})
}
