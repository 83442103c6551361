package idemstore

import (
	"context"
	"errors"
	"log/slog"

	"github.com/idem-go/idem"
)

// Complete implements [idem.IdempotencyGuard]. If the store fails, the completion is retried: in
// the background, or with [FailClosed] before Complete returns. A slow store has a third of the lease
// for it.
func (g *Guard) Complete(ctx context.Context, c idem.Claim) {
	fits := g.completions.add() // first, so that Close also waits while a renewal ends
	defer g.completions.done()
	held, ok := g.stopRenewal(c)
	g.local.Complete(ctx, held.local) // duplicates in this process needn't wait for the store
	// Renewals have left the claim two thirds of its lease at least.
	slow := &slowCall{limit: max(g.callTimeout, g.lease/renewalsPerLease)}
	if !ok || g.writeCompletion(ctx, held, slow) == nil {
		return
	}
	switch {
	case g.failClosed:
		g.retryCompletion(held, slow)
	case fits:
		g.completions.background(func() { g.retryCompletion(held, slow) })
	default: // only this process's memory knows that the message was handled
		g.dropped.Add(1)
		if g.droppedLog.Allow(warnInterval) {
			g.logDropped(ctx)
		}
	}
}

// logDropped logs how many completions were dropped since it last did.
func (g *Guard) logDropped(ctx context.Context) {
	if n := g.dropped.Swap(0); n > 0 {
		g.log(ctx, slog.LevelError, "idemstore: too many completions wait for the store, so some were dropped: their duplicates may run",
			"dropped", n, "limit", maxPending)
	}
}

// retryCompletion returns when the store has the completion.
func (g *Guard) retryCompletion(held heldClaim, slow *slowCall) {
	forever := context.Background()
	_ = g.completions.retry(forever, func() error { return g.writeCompletion(forever, held, slow) })
}

func (g *Guard) writeCompletion(ctx context.Context, held heldClaim, slow *slowCall) error {
	return g.writeClaim(ctx, held.claim.ID, slow, func(ctx context.Context) error {
		err := g.store.Complete(ctx, held.claim, nil, g.window)
		if !errors.Is(err, ErrLost) {
			return err
		}
		g.log(ctx, slog.LevelWarn, "idemstore: a message may have been handled twice: another process claimed it too",
			"queue", held.local.Identity().Destination, "id", held.local.Identity().ID)
		return g.completeForeign(ctx, held.claim.ID)
	})
}

// completeForeign completes another process's claim of a message that was handled here. That
// process may never do so: its handler may fail, or it got no response to its claim.
func (g *Guard) completeForeign(ctx context.Context, id ID) error {
	rec, found, err := g.store.Lookup(ctx, id)
	if err != nil {
		return err
	}
	if !found { // it has just gone, so the retry writes this process's claim
		return ErrLost
	}
	return g.store.Complete(ctx, rec.Claim, nil, g.window)
}

// Close waits until the store has all completions. If ctx ends first, the error says how many are
// missing: these messages may run again. In an outage at most 10,000 are kept, and the log
// counts the others. Call it after Consume, with a context that hasn't ended.
func (g *Guard) Close(ctx context.Context) error {
	defer g.logDropped(ctx)
	defer g.recovery.close()
	return g.completions.drain(ctx)
}
