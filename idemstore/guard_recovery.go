package idemstore

import (
	"context"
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
	unreleased []unreleasedClaim // the oldest first
}

// unreleasedClaim is a claim whose release has failed. It blocks its message until it expires.
type unreleasedClaim struct {
	Claim
	expires time.Time
}

// recoverStore repeats the releases that have failed, and finds out whether the store is back. A
// write that fails schedules the next recovery.
func (g *Guard) recoverStore() {
	ctx := context.Background()
	claims := g.recovery.takeUnreleased()
	for i, c := range claims {
		if g.writeRelease(ctx, c.Claim) != nil {
			g.recovery.addUnreleased(claims[i:]...)
			return
		}
	}
	if g.StoreDown() {
		// Only a claim shows it: a store that is full still deletes and reads.
		probe := Claim{ID: NewID("guard probe", g.name), Token: NewToken()}
		_ = g.write(ctx, probe.ID, func(ctx context.Context) error { // write logs the result
			_, err := g.store.Claim(ctx, probe, time.Millisecond)
			return err
		})
	}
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

// addUnreleased keeps the latest maxPending claims. The others end with their lease.
func (r *recovery) addUnreleased(claims ...unreleasedClaim) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unreleased = append(r.unreleased, claims...)
	r.unreleased = r.unreleased[max(0, len(r.unreleased)-maxPending):]
}

// takeUnreleased returns the claims that may still be in the store.
func (r *recovery) takeUnreleased() []unreleasedClaim {
	r.mu.Lock()
	defer r.mu.Unlock()
	claims, now := r.unreleased, time.Now()
	r.unreleased = nil
	return slices.DeleteFunc(claims, func(c unreleasedClaim) bool { return now.After(c.expires) })
}

func (r *recovery) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	if r.timer != nil {
		r.timer.Stop()
	}
}
