package idemstore

import (
	"sync/atomic"
	"time"
)

// renewalsPerLease lets a claim survive a renewal that fails or comes late.
const renewalsPerLease = 3

// renewal makes a claim last while its work runs.
type renewal struct {
	renew    func() (held bool, err error)
	lost     func(pastLimit bool) // pastLimit: the renewals had ended at their limit
	since    time.Time            // when the claim was written or renewed for the last time, or earlier
	interval time.Duration        // between renewals
	ttl      time.Duration        // how long the claim lasts after each
	limit    time.Duration        // for work that never returns

	timer   *time.Timer   // for the first renewal: most work is done before it
	stopped chan struct{} // closed by stop
	ended   chan struct{} // closed when run returns
}

// start begins to renew the claim. It calls lost if the claim is another's, or if no renewal
// has succeeded for as long as the claim lasts.
func (r *renewal) start() {
	r.stopped, r.ended = make(chan struct{}), make(chan struct{})
	r.timer = time.AfterFunc(time.Until(r.since.Add(r.interval)), r.run)
}

// stop waits for a renewal under way: one that reached the store after a release would write
// the claim again.
func (r *renewal) stop() {
	close(r.stopped)
	if !r.timer.Stop() {
		<-r.ended
	}
}

func (r *renewal) run() {
	defer close(r.ended)
	var pastLimit atomic.Bool
	expiry := time.AfterFunc(time.Until(r.since.Add(r.ttl)), func() { r.lost(pastLimit.Load()) })
	defer expiry.Stop()
	for end := time.Now().Add(r.limit); time.Now().Before(end); {
		since, pause := time.Now(), r.interval
		held, err := r.renew()
		switch {
		case err != nil: // retry soon, to be among the first when the store is back
			pause = min(pause/10, probeEvery/2)
		case !held:
			r.lost(false)
			return
		default:
			expiry.Reset(time.Until(since.Add(r.ttl)))
			pause -= time.Since(since) // the lease may have begun with the sending
		}
		select {
		case <-time.After(pause):
		case <-r.stopped:
			return
		}
	}
	pastLimit.Store(true)
	select { // the claim ends by itself, and the work's context with it
	case <-time.After(r.ttl):
	case <-r.stopped:
	}
}
