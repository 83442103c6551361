package idemstore

import (
	"context"
	"errors"
	"time"

	"github.com/idem-go/idem"
)

// minOvertime spares most runs the cost of another context.
const minOvertime = time.Millisecond

// withOvertime returns ctx with its deadline, if it has one, later by extra. Without that, a suspect
// that always waits for slow handlers would never have the time to finish.
//
// Past its deadline ctx can't be cancelled any more, so a revocation is asked of the delivery.
func withOvertime(ctx context.Context, d idem.Delivery, extra time.Duration) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok || extra < minOvertime {
		return ctx, func() {}
	}
	revocation := context.Background()
	if limiter, ok := d.(idem.RunLimiter); ok {
		revocation = limiter.RunContext()
	}
	extended, cancel := context.WithDeadline(context.WithoutCancel(ctx), deadline.Add(extra))
	stopParent, stopRevocation := afterCancel(ctx, cancel), context.AfterFunc(revocation, cancel)
	return extended, func() {
		stopParent()
		stopRevocation()
		cancel()
	}
}

// afterCancel is [context.AfterFunc], except that f isn't called at a deadline.
func afterCancel(ctx context.Context, f func()) (stop func() bool) {
	return context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.Canceled) {
			f()
		}
	})
}
