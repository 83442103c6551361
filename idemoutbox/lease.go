package idemoutbox

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/idem-go/idem/internal/backoff"
)

// renewalsPerLease leaves time for two renewals to fail before the lease ends.
const renewalsPerLease = 4

// awaitLease stands by until it has the lease, or reports false when ctx ends. The expiry
// counts from before the request, so the relay resigns before another can take over.
func (r *relayRun) awaitLease(ctx context.Context) (expiry time.Time, ok bool) {
	for ctx.Err() == nil {
		expiry = time.Now().Add(r.Lease)
		if held, err := r.acquireLease(expiry); held && err == nil {
			return expiry, true
		}
		backoff.Sleep(ctx, r.PollInterval)
	}
	return time.Time{}, false
}

// lead relays until ctx ends, the lease is lost, or the relay stalls.
func (r *relayRun) lead(ctx context.Context, expiry time.Time) {
	r.log(ctx, slog.LevelInfo, "idemoutbox: this relay is active")
	r.forgetStalls()
	activeCtx, resign := context.WithCancel(ctx)
	var loops sync.WaitGroup
	for _, loop := range []func(context.Context){r.relayNew, r.relayRetries} {
		loops.Add(1)
		go func() {
			defer loops.Done()
			loop(activeCtx)
		}()
	}

	stalledIn := r.keepLease(ctx, expiry)
	resign()
	loops.Wait()
	switch {
	case ctx.Err() != nil:
	case stalledIn != "":
		r.log(ctx, slog.LevelWarn, "idemoutbox: this relay makes no progress and offers its lease", "in", stalledIn, "after", stallAfter)
		r.releaseLease()
		backoff.Sleep(ctx, 2*r.PollInterval) // until each standby has polled
	default:
		r.log(ctx, slog.LevelWarn, "idemoutbox: this relay has lost its lease and stands by", "lease", r.Lease)
	}
}

// keepLease renews the lease until it is lost, ctx ends, or something stalls, which it then names.
func (r *relayRun) keepLease(ctx context.Context, expiry time.Time) (stalledIn string) {
	for {
		select {
		case <-ctx.Done():
			return ""
		case stalledIn = <-r.stalled:
			return stalledIn
		case <-time.After(min(r.Lease/renewalsPerLease, time.Until(expiry)/2)):
		}
		requested := time.Now()
		held, err := r.acquireLease(expiry)
		switch {
		case err == nil && held:
			expiry = requested.Add(r.Lease)
		case err == nil, time.Until(expiry) < r.Lease/renewalsPerLease:
			return ""
		}
	}
}

// acquireLease is not interrupted by a stop: an abandoned request could reach the database
// after the release, and keep the other replicas waiting for a whole lease.
func (r *relayRun) acquireLease(deadline time.Time) (held bool, err error) {
	done := r.watchForStarvation()
	defer func() { done(err) }()
	return callStore(r.storeCtx, r, min(time.Until(deadline), longStoreTimeout), func(ctx context.Context) (bool, error) {
		return r.Store.Acquire(ctx, r.token, r.Lease)
	})
}

func (r *relayRun) releaseLease() {
	// A failure is logged, and the lease then expires by itself.
	_, _ = callStore(r.storeCtx, r, storeTimeout, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, r.Store.Release(ctx, r.token)
	})
}
