// Package overtime gives a handler back the time for which its message has waited in a queue of
// idem's own, so that a timeout is always the handler's.
package overtime

import (
	"context"
	"errors"
	"time"

	"github.com/idem-go/idem/internal/backoff"
)

const (
	// least spares most runs the cost of another context.
	least        = time.Millisecond
	pollInterval = 100 * time.Millisecond
)

// ErrCut is the cause of a context whose overtime was cut short.
var ErrCut = errors.New("the consumer stops, or the broker has taken the message back")

// LimitKey is the key of a context's value: the context that would be the handler's without
// Receiver.Timeout. No overtime outlasts that.
type LimitKey struct{}

// IsOver reports whether the limit of ctx has ended.
func IsOver(ctx context.Context) bool { return limitOf(ctx).Err() != nil }

// Deadline returns the deadline that ctx would have without Receiver.Timeout.
func Deadline(ctx context.Context) (time.Time, bool) {
	deadline, ok := ctx.Deadline()
	if limit, found := ctx.Value(LimitKey{}).(*context.Context); found && ok {
		if latest, ok := (*limit).Deadline(); !ok || latest.After(deadline) {
			return latest, ok
		}
	}
	return deadline, ok
}

func limitOf(ctx context.Context) context.Context {
	if limit, ok := ctx.Value(LimitKey{}).(*context.Context); ok {
		return *limit
	}
	return context.Background()
}

// Add returns ctx with its deadline, if it has one, later by waited.
//
// Once ctx has passed its own deadline, it can no longer report a stop or a lost delivery. So Add polls
// cut from then on, and ends the returned context when cut returns true.
func Add(ctx context.Context, waited time.Duration, cut func() bool) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok || waited < least {
		return ctx, func() {}
	}
	end, cause := deadline.Add(waited), error(nil)
	if latest, ok := limitOf(ctx).Deadline(); ok && latest.Before(end) {
		end, cause = latest, ErrCut // the limit's own timer may fire a moment later
	}
	if !end.After(deadline) {
		return ctx, func() {}
	}
	detached, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	extended, stopDeadline := context.WithDeadlineCause(detached, end, cause)
	stopWatching := context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.Canceled) {
			cancel(context.Cause(ctx))
			return
		}
		for !cut() {
			if !backoff.Sleep(extended, pollInterval) {
				return
			}
		}
		cancel(ErrCut)
	})
	return extended, func() {
		stopWatching()
		stopDeadline()
		cancel(nil)
	}
}

// WasCut reports whether the overtime of ctx was cut short, so that the handler hasn't had its time.
func WasCut(ctx context.Context) bool { return errors.Is(context.Cause(ctx), ErrCut) }
