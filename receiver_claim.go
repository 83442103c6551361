package idem

import (
	"context"
	"time"

	"github.com/idem-go/idem/internal/guardmemory"
	"github.com/idem-go/idem/internal/missingid"
)

// heldClaim is the claim of one delivery, and the Receiver's hook for its guard. Without a guard, the hook
// costs one nil check. The claim is kept during a backoff, so that duplicates wait.
type heldClaim struct {
	guard IdempotencyGuard // may be nil
	log   *deliveryLog

	held    bool
	claim   Claim
	since   time.Time // when the claim was begun
	checked time.Time // when begin last let the message run

	memory  *Generational // nil unless the id is being watched
	watched watch
}

// beginWatch is called before a wait. Without a claim, the guard could meanwhile forget that the message
// is a duplicate.
func (c *heldClaim) beginWatch(id Identity) {
	if c.held || c.memory != nil || c.guard == nil || id.ID == "" {
		return
	}
	memory, ok := c.guard.(*Generational)
	if !ok {
		memory, _ = guardmemory.Of(c.guard).(*Generational)
	}
	if !memory.off() {
		_ = c.log.protect("the guard", func() { c.watched, c.memory = memory.beginWatch(c.log.ctx, id), memory }) // protect logs it
	}
}

// endWatch reports whether the message is a duplicate that the guard no longer knows.
func (c *heldClaim) endWatch() (forgotten bool) {
	if memory := c.memory; memory != nil {
		c.memory = nil
		_ = c.log.protect("the guard", func() { forgotten = memory.endWatch(c.log.ctx, c.watched) })
	}
	return forgotten
}

// coversAnotherRun reports whether the claim of an earlier attempt is sure to last. A claim in a
// store may have gone to another replica, and one that is half a lease old might end during the run.
// Behind a wrapper that hides the lease, any claim might.
func (c *heldClaim) coversAnotherRun() bool {
	if !c.held || !c.claim.isLocal() {
		return false
	}
	guard, ok := c.guard.(leaser)
	return ok && time.Since(c.since) < guard.Lease()/2
}

// begin claims the message for a run that begins now. The error is a panic of the guard.
func (c *heldClaim) begin(ctx context.Context, id Identity, arrived time.Time) (state State, err error) {
	if c.guard == nil || c.coversAnotherRun() {
		c.checked = nowAfter(arrived)
		return Begun, nil
	}
	c.release(ctx)
	if id.ID == "" {
		ctx = missingid.Reported(ctx) // the Receiver has warned, so the guard adds no line
	}
	defer c.log.recover("the guard", &err)
	if c.claim, state = c.guard.TryBegin(ctx, id); state == Begun {
		now := nowAfter(arrived)
		c.held, c.since, c.checked = true, now, now
	}
	return state, nil
}

func (c *heldClaim) complete(ctx context.Context) { c.settle(ctx, IdempotencyGuard.Complete) }

func (c *heldClaim) release(ctx context.Context) { c.settle(ctx, IdempotencyGuard.Release) }

func (c *heldClaim) settle(ctx context.Context, settle func(IdempotencyGuard, context.Context, Claim)) {
	if c.held {
		c.held = false
		_ = c.log.protect("the guard", func() { settle(c.guard, ctx, c.claim) }) // protect logs it
	}
}

// awaitsStore reports whether there is no claim, and the guard says that its store is down.
func (c *heldClaim) awaitsStore() bool {
	g, ok := c.guard.(interface{ StoreDown() bool })
	return ok && !c.held && g.StoreDown()
}

// nowAfter is time.Now at half the cost: it reads only the monotonic clock.
func nowAfter(earlier time.Time) time.Time { return earlier.Add(time.Since(earlier)) }

type leaser interface{ Lease() time.Duration }

// leaseOf returns how long a claim of the guard lasts.
func leaseOf(guard IdempotencyGuard) time.Duration {
	if g, ok := guard.(leaser); ok && g.Lease() > 0 {
		return g.Lease()
	}
	return defaultLease
}
