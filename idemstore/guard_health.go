package idemstore

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/idemstore/internal/groupcommit"
	"github.com/idem-go/idem/internal/breaker"
)

const (
	// probeEvery is how often a store that is down is asked whether it is back.
	probeEvery = breaker.ProbeInterval

	// completionBackoff stays below half of probeEvery, with its jitter. It needn't grow, since the
	// breaker keeps all retries but the probes from the store.
	completionBackoff = 220 * time.Millisecond
)

var errBreakerOpen = errors.New("idemstore: the store has failed a moment ago")

// StoreDown reports whether the latest write to the store failed, and failed again when repeated.
func (g *Guard) StoreDown() bool { return g.writes.Err() != nil }

// write makes a call that writes the claim of id, unless the breaker rejects it. slow is nil except
// for a completion. The first state that applies decides:
//
//	state                                     what write does
//	the background call has succeeded         it records that success
//	the background call runs, and is trusted  it waits for that call, and looks the claim up meanwhile
//	the breaker is open                       it returns errBreakerOpen, and makes no call
//	any other                                 it makes the call, and repeats a failed one once
//
// The result then decides what the breaker learns:
//
//	result                                          breaker    the background call is trusted
//	success                                         closes     no
//	a completion still runs, and the lookup worked  unchanged  yes, unless the store was down
//	any other error                                 opens      no
func (g *Guard) write(ctx context.Context, id ID, slow *slowCall, call storeCall) (err error) {
	defer func() {
		if err != nil {
			g.recovery.schedule(g.recoverStore)
		}
	}()
	var onlySlow bool
	wasDown := slow != nil && g.StoreDown()
	switch {
	case slow.hasSucceeded():
	case slow != nil && slow.trusted && !wasDown:
		// The store is slow but responds, so a second completion would be no faster, and would use another connection.
		if onlySlow, err = g.repeatWrite(ctx, id, slow, call, errStillRunning); err != nil && !onlySlow {
			err = callDetached(ctx, g.callTimeout, call)
		}
	case !g.writes.Allow():
		return errBreakerOpen
	default:
		ctx = groupcommit.Allow(ctx)
		if err = callDetached(ctx, g.callTimeout, call); err != nil { // one lost response is no outage
			onlySlow, err = g.repeatWrite(ctx, id, slow, call, err)
		}
	}
	if slow != nil {
		slow.trusted = onlySlow && !wasDown
	}
	if onlySlow {
		return err
	}
	// The outage is recorded before the breaker closes, so that no message begins in between.
	if err != nil || g.StoreDown() {
		g.outage.recordDown(g.lease)
	}
	switch g.writes.Record(err) {
	case breaker.Opened:
		g.log(ctx, slog.LevelError, "idemstore: the store fails", "failClosed", g.failClosed, "error", err)
	case breaker.Closed:
		g.log(ctx, slog.LevelInfo, "idemstore: the store is back")
		g.logDropped(ctx)
		g.reads.Record(nil)
	case breaker.Unchanged:
	}
	return err
}

// repeatWrite repeats a call that failed with firstErr. If that was no refusal, it finds out
// meanwhile whether reads get a response: afterwards, a store that hangs would cost another timeout.
// The store is only slow if they do, and the call is a completion that still has time.
func (g *Guard) repeatWrite(ctx context.Context, id ID, slow *slowCall, call storeCall, firstErr error) (onlySlow bool, err error) {
	if !isNoResponse(firstErr) || g.failClosed && slow == nil {
		return false, callDetached(ctx, g.callTimeout, call)
	}
	readErr := make(chan error, 1)
	go func() {
		_, err := g.lookup(ctx, Claim{ID: id})
		readErr <- err
	}()
	err = callDetached(ctx, g.callTimeout, func(ctx context.Context) error {
		if slow != nil {
			return slow.await(ctx, call)
		}
		return call(ctx)
	})
	if err == nil {
		return false, nil
	}
	failure := <-readErr
	g.reads.Record(failure)
	return failure == nil && errors.Is(err, errStillRunning), err
}

// storeUnreachable reports whether neither writes nor reads get a response.
func (g *Guard) storeUnreachable() bool {
	return isNoResponse(g.writes.Err()) && isNoResponse(g.reads.Err())
}

func isNoResponse(err error) bool {
	var network net.Error // context.DeadlineExceeded is one too
	return errors.As(err, &network)
}

// storeRecovered reports whether the store may be asked for a new claim, and can be trusted to
// know all messages that were handled.
func (g *Guard) storeRecovered() bool {
	return !g.writes.Rejecting() && g.outage.caughtUp(g.catchUpTime())
}

// catchUpTime is how long replicas take to write the completions that the store has missed: two calls
// that hang, the wait for a probe, and a backoff before and after the probe.
func (g *Guard) catchUpTime() time.Duration { return 2*g.callTimeout + 2*probeEvery }

// outageClock notices outages that are long enough for claims to expire. Just after one, a message
// without a claim may have been handled by a replica that has yet to tell the store.
type outageClock struct {
	lastUp     atomic.Pointer[time.Time] // the latest call that succeeded
	lastOutage atomic.Pointer[time.Time] // the latest known moment of a long outage
}

func (c *outageClock) recordUp() {
	now := time.Now()
	c.lastUp.Store(&now)
}

// recordDown records that the store was down until now. For half a lease that does no harm, since
// claims are still renewed in time.
func (c *outageClock) recordDown(lease time.Duration) {
	now, lastUp := time.Now(), c.lastUp.Load()
	if lastUp == nil || now.Sub(*lastUp) > lease/2 {
		c.lastOutage.Store(&now)
	}
}

// caughtUp reports whether replicas have had catchUpTime since the latest long outage.
func (c *outageClock) caughtUp(catchUpTime time.Duration) bool {
	lastOutage := c.lastOutage.Load()
	return lastOutage == nil || time.Since(*lastOutage) > catchUpTime
}
