package idemstore

import (
	"context"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/backoff"
)

const (
	// Most handlers are quick, so the first polls come soon.
	minPollInterval = 10 * time.Millisecond
	maxPollInterval = 250 * time.Millisecond

	// localWaitThreshold tells a wait for a handler of this process from one that ended at once.
	// A mistake costs one more TryBegin or one poll; in an outage, a wait as for another replica.
	localWaitThreshold = time.Millisecond
)

// Wait implements [idem.IdempotencyGuard]. For a message that another process handles it asks
// the store: first after 10 ms, then less and less often, down to four times a second.
func (g *Guard) Wait(ctx context.Context, id idem.Identity) error {
	start := time.Now()
	if err := g.local.Wait(ctx, id); err != nil {
		return err
	}
	ranHere := time.Since(start) > localWaitThreshold // so the memory may know the result
	if ranHere || id.ID == "" {
		return nil
	}
	w := &claimWatch{guard: g, id: g.id(id), lastSeenInFlight: start}
	w.outage.recordUp()
	for interval := minPollInterval; backoff.Sleep(ctx, interval); interval = min(2*interval, maxPollInterval) {
		if w.poll(ctx) {
			return nil
		}
	}
	return ctx.Err()
}

// claimWatch follows the claim of another process.
type claimWatch struct {
	guard            *Guard
	id               ID
	lastSeenInFlight time.Time

	// outage is that of this claim's lookups. The guard's own knows only of writes, which may
	// all go to other nodes of a cluster.
	outage outageClock
}

// poll looks the claim up, and reports whether the wait is over.
func (w *claimWatch) poll(ctx context.Context) bool {
	if !w.guard.backgroundCalls.TryAcquire() {
		return false
	}
	defer w.guard.backgroundCalls.Release()
	status, err := w.guard.lookup(ctx, Claim{ID: w.id})
	if err != nil {
		w.outage.recordDown(w.guard.lease)
		return w.claimExpired()
	}
	w.outage.recordUp()
	switch status {
	case claimDone:
		return true
	case claimAbsent:
		return w.storeRecovered() || w.claimExpired()
	default:
		w.lastSeenInFlight = time.Now()
		return false
	}
}

func (w *claimWatch) storeRecovered() bool {
	return w.outage.caughtUp(w.guard.catchUpTime()) && w.guard.storeRecovered()
}

// claimExpired reports whether the claim is taken for expired without the store's word for it.
func (w *claimWatch) claimExpired() bool {
	return !w.guard.failClosed && time.Since(w.lastSeenInFlight) > w.guard.lease
}
