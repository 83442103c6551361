package idemstore

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore/internal/sqlerr"
	"github.com/idem-go/idem/internal/enclosing"
	"github.com/idem-go/idem/internal/history"
)

const (
	// freeLostConnections is small, since in a real outage the next run fails before its handler.
	freeLostConnections = 2
	// freeConflicts is enough for a hot row, and ends a handler that conflicts with itself. Outages of
	// the disk share them, since one huge message can fill a disk too.
	freeConflicts = 100
)

// freeRetries tells an outage from a poison message. No error code says whether a message has
// caused its own lost connection or conflict, so each message gets some that use no attempt.
// The zero value is ready for use.
type freeRetries struct {
	counts history.History[messageKey, failureCounts]
	// lastSuccess has a time for each consumer name, since all calls of Do share one freeRetries.
	lastSuccess history.History[string, time.Time]
	// needsID is set if nothing else shows that a message has been here before.
	needsID bool
}

type failureCounts struct {
	lostConnections, conflicts int
	timeouts                   timeouts
	key                        messageKey // keeps a delivery alive, so that no other gets its address and its counts
}

// classify returns the error of a message's failed transaction, as [idem.Transient] if it is to use
// no attempt.
func (f *freeRetries) classify(ctx context.Context, consumer string, d idem.Delivery, claim ID, run handlerRun, err error) error {
	blocked := errors.Is(err, sqlerr.ErrBlocked)
	kept := errors.Is(err, ErrKept) // the work won't run again, so no retry can mend it
	switch {
	case idem.IsTransient(err), errors.Is(err, ErrInterrupted), errors.Is(err, enclosing.ErrOwnClaim), errors.Is(err, sqlerr.ErrShardKey):
		return err
	case !run.called, errors.Is(err, ErrRunning):
		return idem.Transient(err)
	case f.needsID && claim == ID{}:
		return err
	case run.clock.timedOut() && !kept:
		return f.afterTimeout(ctx, consumer, keyOf(d, claim), run.clock, err)
	case run.expired:
		return err
	case errors.Is(err, sqlerr.ErrOutage) && !kept: // comes first, since at the commit it can look like a lost connection
		return f.asConflict(d, claim, "have failed in an outage of the database", err)
	case errors.Is(err, ErrUnavailable) && !blocked, errors.Is(err, ErrUnknown):
		if n := f.add(keyOf(d, claim), failureCounts{lostConnections: 1}).lostConnections; n > freeLostConnections {
			return fmt.Errorf("idemstore: %d runs of the message have lost their connection; the last took %v, "+
				"so check the server's idle timeout and the driver's read timeout: %w", n, run.took.Round(time.Millisecond), err)
		}
		return idem.Transient(err)
	case (blocked || sqlerr.IsConflict(err) || sqlerr.IsLockTimeout(err)) && !kept:
		return f.asConflict(d, claim, "have conflicted with other transactions", err)
	}
	return err
}

// asConflict uses one of the message's freeConflicts. If none is left, the error says what the runs have done.
func (f *freeRetries) asConflict(d idem.Delivery, claim ID, what string, err error) error {
	if n := f.add(keyOf(d, claim), failureCounts{conflicts: 1}).conflicts; n > freeConflicts {
		return fmt.Errorf("idemstore: %d runs of the message %s: %w", n, what, err)
	}
	return idem.Transient(err)
}

// add returns the message's new counts.
func (f *freeRetries) add(key messageKey, more failureCounts) failureCounts {
	counts, _ := f.counts.Load(key)
	counts.key = key
	counts.lostConnections += more.lostConnections
	counts.conflicts += more.conflicts
	f.counts.Save(key, counts)
	return counts
}

// forget drops the counts of a message that is done.
func (f *freeRetries) forget(d idem.Delivery, claim ID) {
	if !f.isEmpty() {
		f.counts.Forget(keyOf(d, claim))
	}
}

func (f *freeRetries) isEmpty() bool { return f.counts.Len() == 0 }

// messageKey recognizes a message in its next run. One of its fields is set.
type messageKey struct {
	id       ID
	delivery idem.Delivery
}

// keyOf returns the key of a message whose claim has that ID. Like MaxAttempts, the counts of a
// message with neither an id nor a redelivery key last for one delivery.
func keyOf(d idem.Delivery, claim ID) messageKey {
	if claim != (ID{}) {
		return messageKey{id: claim}
	}
	if keyer, ok := d.(idem.RedeliveryKeyer); ok {
		if key := keyer.RedeliveryKey(); key != "" {
			return messageKey{id: NewID("redelivery", key)}
		}
	}
	if reflect.ValueOf(d).Comparable() {
		return messageKey{delivery: d}
	}
	return messageKey{id: NewID("delivery", fmt.Sprintf("%#v", d))}
}
