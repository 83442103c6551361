package ownloop

import (
	"context"
	"log/slog"
	"os"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
)

func deliver(ctx context.Context, guard idem.IdempotencyGuard, id string, handle func() error) idem.Outcome {
	message := idem.IDAt(id, "orders")
	claim, state := guard.TryBegin(ctx, message)
	for state == idem.InFlight { // don't ack: the delivery that is running may still fail
		if err := guard.Wait(ctx, message); err != nil {
			return idem.Requeue // ctx has ended
		}
		claim, state = guard.TryBegin(ctx, message)
	}
	if state == idem.Completed { // a duplicate
		return idem.Ack
	}
	defer guard.Release(ctx, claim) // no effect after Complete
	if err := handle(); err != nil {
		slog.Error("an order has failed", "id", id, "error", err)
		return idem.Requeue
	}
	guard.Complete(ctx, claim)
	return idem.Ack
}

func deliverWithBackoff(ctx context.Context, guard idem.IdempotencyGuard, id string, handle func() error) idem.Outcome {
	for delay := 100 * time.Millisecond; ; delay *= 2 {
		outcome := deliver(ctx, guard, id, handle)
		if outcome == idem.Ack || delay > 20*time.Second { // the waits add up to 25 seconds
			return outcome
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return idem.Requeue
		}
	}
}

// The root module's example can't be imported, so this package runs a copy.
func TestDeliverIsThePrintedOne(t *testing.T) {
	deliverIn := func(file string) string {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		return regexp.MustCompile(`(?ms)^func deliver\(.*?^}`).FindString(string(text))
	}
	tested := deliverIn("deliver_test.go")
	require.NotEmpty(t, tested)
	for _, file := range []string{"README.md", "docs/guard.md", "example_test.go"} {
		require.Equal(t, tested, deliverIn("../../"+file), file)
	}
}
