package idemstore

import (
	"context"
	"errors"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/backoff"
)

const (
	// minOvertime spares most runs the cost of another context.
	minOvertime      = time.Millisecond
	lossPollInterval = 100 * time.Millisecond
)

// withOvertime returns ctx with its deadline, if it has one, later by extra. Without that, a suspect
// that always waits for slow handlers would never have the time to finish.
//
// Past its deadline ctx can't signal that the message's group goes on elsewhere. So the overtime
// ends when the delivery is lost, with the cause errDeliveryLost.
func withOvertime(ctx context.Context, d idem.Delivery, extra time.Duration) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok || extra < minOvertime {
		return ctx, func() {}
	}
	detached, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	extended, stopDeadline := context.WithDeadline(detached, deadline.Add(extra))
	stopWatching := context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.Canceled) {
			cancel(context.Cause(ctx))
		} else if awaitLoss(extended, d) {
			cancel(errDeliveryLost)
		}
	})
	return extended, func() {
		stopWatching()
		stopDeadline()
		cancel(nil)
	}
}

// awaitLoss reports false if ctx ends first.
func awaitLoss(ctx context.Context, d idem.Delivery) bool {
	for !d.Lost() {
		if !backoff.Sleep(ctx, lossPollInterval) {
			return false
		}
	}
	return true
}

// afterCancel is [context.AfterFunc], except that f isn't called at a deadline.
func afterCancel(ctx context.Context, f func()) (stop func() bool) {
	return context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.Canceled) {
			f()
		}
	})
}
