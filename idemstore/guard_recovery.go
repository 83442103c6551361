package idemstore

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

// recoveryDelay is longer than probeEvery, so a recovery runs only once messages have stopped
// finding the store down: either it is back, or the guard is idle.
const recoveryDelay = 2 * probeEvery

// recovery schedules what is left to do after a failed write, since no further message may come.
type recovery struct {
	mu         sync.Mutex
	timer      *time.Timer
	closed     bool
	unreleased map[ID]unreleasedClaim
}

// unreleasedClaim is a claim whose release has failed. It blocks its message until it expires.
type unreleasedClaim struct {
	Claim
	expires time.Time
}

// blocks reports whether the store may still have the claim. The zero value doesn't block.
func (c unreleasedClaim) blocks() bool { return time.Now().Before(c.expires) }

// recoverStore repeats the releases that have failed, and finds out whether the store is back. A
// write that fails schedules the next recovery.
func (g *Guard) recoverStore() {
	ctx := context.Background()
	for _, c := range g.recovery.allUnreleased() {
		if g.writeRelease(ctx, c.Claim) != nil {
			return
		}
		g.recovery.removeUnreleased(c.Claim)
	}
	if g.StoreDown() {
		// Only a claim shows it: a store that is full still deletes and reads.
		probe := Claim{ID: NewID("guard probe", g.name), Token: NewToken()}
		_ = g.writeClaim(ctx, probe.ID, nil, func(ctx context.Context) error { // write logs the result
			_, err := g.store.Claim(ctx, probe, time.Millisecond)
			return err
		})
	}
}

// writeClaim is write for a call that takes, renews or completes a claim. It first repeats a release
// of that id that has failed, or else this process would take its own old claim for another's.
func (g *Guard) writeClaim(ctx context.Context, id ID, slow *slowCall, call storeCall) error {
	err := g.write(ctx, id, slow, func(ctx context.Context) error {
		if old, found := g.recovery.findUnreleased(id); found {
			if err := g.store.Release(ctx, old); err != nil {
				return err
			}
			g.recovery.removeUnreleased(old)
		}
		return call(ctx)
	})
	if err == nil { // a release doesn't count, since a store that is full still deletes
		g.outage.recordUp()
	}
	return err
}

// schedule has run called after recoveryDelay, in place of an earlier appointment.
func (r *recovery) schedule(run func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.closed:
	case r.timer == nil:
		r.timer = time.AfterFunc(recoveryDelay, run)
	default:
		r.timer.Reset(recoveryDelay)
	}
}

// addUnreleased keeps up to maxPending claims; the others end with their lease. Of one id it keeps
// the first, since writeClaim has sent no later one.
func (r *recovery) addUnreleased(c unreleasedClaim) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.unreleased[c.ID].blocks() && len(r.unreleased) < maxPending {
		r.unreleased[c.ID] = c
	}
}

func (r *recovery) findUnreleased(id ID) (Claim, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := r.unreleased[id]
	return c.Claim, c.blocks()
}

func (r *recovery) isUnreleased(c Claim) bool {
	unreleased, found := r.findUnreleased(c.ID)
	return found && unreleased == c
}

func (r *recovery) removeUnreleased(c Claim) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.unreleased[c.ID].Claim == c {
		delete(r.unreleased, c.ID)
	}
}

// allUnreleased forgets the claims that have expired, and returns the others.
func (r *recovery) allUnreleased() []unreleasedClaim {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.unreleased, func(_ ID, c unreleasedClaim) bool { return !c.blocks() })
	return slices.Collect(maps.Values(r.unreleased))
}

func (r *recovery) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	if r.timer != nil {
		r.timer.Stop()
	}
}
