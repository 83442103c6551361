package idemstore

import (
	"context"
	"log/slog"
	"time"

	"github.com/idem-go/idem"
)

// claimStatus is what the store has under the ID of a claim.
type claimStatus int

const (
	claimUnknown claimStatus = iota // the store could not be read
	claimAbsent                     // never written, expired, released, or given up by this process
	claimMine                       // running, with the token that was asked about
	claimForeign                    // running, with another token
	claimDone
)

// heldClaim is the claim in the store for a message that runs in this process.
type heldClaim struct {
	claim   Claim
	local   idem.Claim
	renewal *renewal
}

// tryClaim claims a message in the store, and decides whether it may run. Only a guard that fails
// open begins a message whose claim it hasn't written.
func (g *Guard) tryClaim(ctx context.Context, c Claim) (state idem.State, written bool) {
	var won bool
	err := g.writeClaim(ctx, c.ID, nil, func(ctx context.Context) (err error) {
		won, err = g.store.Claim(ctx, c, g.lease)
		return err
	})
	if won {
		return idem.Begun, true
	}
	if err != nil && !g.failClosed {
		return g.decideWithoutClaim(ctx, c), false
	}
	status, err := g.lookup(ctx, c)
	switch {
	case err != nil: // a refused claim must not begin because the lookup fails
		return idem.InFlight, false
	case status == claimDone:
		return idem.Completed, false
	case status == claimMine: // the response to the claim was lost
		return idem.Begun, true
	default: // it is another's, or was a moment ago
		return idem.InFlight, false
	}
}

// decideWithoutClaim decides on a message whose claim could not be written. A store that is full or
// read-only still knows the messages from before.
func (g *Guard) decideWithoutClaim(ctx context.Context, c Claim) idem.State {
	if g.storeUnreachable() || !g.reads.Allow() {
		return idem.Begun
	}
	status, err := g.lookup(ctx, c)
	if err != nil { // one lost response is no outage
		status, err = g.lookup(ctx, c)
	}
	g.reads.Record(err)
	switch status {
	case claimDone:
		return idem.Completed
	case claimForeign:
		return idem.InFlight
	default:
		return idem.Begun
	}
}

// lookup returns what the store has under the ID of c.
func (g *Guard) lookup(ctx context.Context, c Claim) (claimStatus, error) {
	var (
		rec   Record
		found bool
	)
	err := callDetached(ctx, g.callTimeout, func(ctx context.Context) (err error) {
		rec, found, err = g.store.Lookup(ctx, c.ID)
		return err
	})
	switch {
	case err != nil:
		if g.lookupLog.Allow(warnInterval) {
			g.log(ctx, slog.LevelWarn, "idemstore: claims can't be read from the store", "error", err)
		}
		return claimUnknown, err
	case !found:
		return claimAbsent, nil
	case rec.Done:
		return claimDone, nil
	case rec.Token == c.Token:
		return claimMine, nil
	case g.recovery.isUnreleased(Claim{ID: c.ID, Token: rec.Token}): // writeClaim will release it
		return claimAbsent, nil
	default:
		return claimForeign, nil
	}
}

// firstRenewal returns when to renew a claim that was sent at that time. A renewal also writes a
// missing claim, which keeps duplicates away as soon as the store is back.
func (g *Guard) firstRenewal(sent time.Time, written bool) time.Time {
	if !written {
		return time.Now().Add(probeEvery / 2)
	}
	return sent.Add(g.renewalInterval())
}

func (g *Guard) renewalInterval() time.Duration { return g.lease / renewalsPerLease }

// startRenewal renews c until stopRenewal, or until the lease of the guard in memory is over,
// since the local claim settles nothing after that.
func (g *Guard) startRenewal(local idem.Claim, c Claim, first time.Time) {
	renew := func(ctx context.Context) error {
		_, err := g.store.Renew(ctx, c, g.lease)
		return err
	}
	r := &renewal{
		// Renewal goes on when the claim is another's, which may soon be released.
		renew: func() (bool, error) { return true, g.writeClaim(context.Background(), c.ID, nil, renew) },
		lost: func(pastLimit bool) {
			if id := local.Identity(); pastLimit {
				g.log(context.Background(), slog.LevelWarn, "idemstore: a handler has outlasted the renewals of its claim, so a duplicate may run beside it",
					"limit", g.local.Lease(), "queue", id.Destination, "id", id.ID, "hint", "run a longer job under a ClaimFirst whose Lease is longer than the job")
			}
		},
		since:    first.Add(-g.renewalInterval()),
		interval: g.renewalInterval(),
		ttl:      g.lease,
		limit:    g.local.Lease(),
	}
	r.start()
	g.held.Store(local.Token(), heldClaim{claim: c, local: local, renewal: r})
}

// stopRenewal ends the renewals of a claim and returns it. It reports false if there is no such claim.
func (g *Guard) stopRenewal(c idem.Claim) (heldClaim, bool) {
	value, _ := g.held.LoadAndDelete(c.Token())
	held, ok := value.(heldClaim)
	if ok {
		held.renewal.stop()
	}
	return held, ok
}
