package idemoutbox

// Drain only postpones the stop. The relay goes on as ever, active or standing by, until the store
// has no due message from before the stop. Later messages are those of other replicas, which would
// otherwise keep each stop waiting for the whole of Drain.

import (
	"context"
	"iter"
	"log/slog"
	"time"

	"github.com/idem-go/idem/internal/backoff"
)

// ageTolerance allows for a database whose clock counts in seconds.
const ageTolerance = time.Second

// oldAge is far longer than a healthy message waits for its commit and for a relay.
const oldAge = 10 * time.Second

// drainResult is how a drain has ended.
type drainResult struct {
	stop     time.Time // when it began
	finished bool      // nothing was due any more
}

// predatesStop reports whether a message that had this age at the given time may be older than the stop.
func (d drainResult) predatesStop(age time.Duration, at time.Time) bool {
	return age+ageTolerance >= at.Sub(d.stop)
}

// drain returns when nothing is due, or ctx ends. A standby waits too, since the active relay may
// be stopping as well, or dead.
func (r *relayRun) drain(ctx context.Context) drainResult {
	d := drainResult{stop: time.Now()}
	r.wake()
	for attempt := 1; ; attempt++ {
		// Retries come first, since one that succeeds makes the next message of its key due.
		d.finished = r.noneDue(ctx, d, Scan{Retries: true}) && r.noneDue(ctx, d, Scan{})
		if d.finished || !backoff.Sleep(ctx, backoff.Exponential(attempt, min(firstRepoll, r.PollInterval), r.PollInterval)) {
			return d
		}
	}
}

// noneDue reports whether a whole scan has found no message from before the stop.
func (r *relayRun) noneDue(ctx context.Context, d drainResult, scan Scan) bool {
	scan.Limit, scan.MaxBytes = r.BatchSize, maxBatchBytes
	for {
		start := time.Now()
		page, err := callStore(ctx, r, storeTimeout, func(ctx context.Context) (Page, error) { return r.Store.Fetch(ctx, scan) })
		if err != nil {
			return false
		}
		for i := range page.Records {
			if d.predatesStop(page.Records[i].Age, start) {
				return false
			}
		}
		if scan.After = page.Next; scan.After == 0 {
			return true
		}
	}
}

// logLeft warns of the messages that wait for another relay. Only Stats shows those that aren't due.
func (r *relayRun) logLeft(d drainResult) {
	left, args := !d.finished, []any{"drain", r.Drain, "timed_out", !d.finished}
	if source, ok := r.Store.(StatsSource); ok {
		start := time.Now()
		if stats, err := callStore(r.storeCtx, r, storeTimeout, source.Stats); err == nil {
			left = stats.Backlog > 0 && d.predatesStop(stats.OldestAge, start) && (!d.finished || r.isStuck(stats))
			args = append(args, "backlog", stats.Backlog, "parked", stats.Parked, "oldest_age", stats.OldestAge)
		}
	}
	if left {
		r.log(r.runCtx, slog.LevelWarn, "idemoutbox: the relay has stopped, and leaves messages unpublished", args...)
	}
}

// isStuck tells messages that are old, parked or failing from those that other replicas have just committed.
func (r *relayRun) isStuck(stats Stats) bool {
	store, ok := r.Store.(failingLister)
	if !ok || stats.Parked > 0 || stats.OldestAge >= oldAge {
		return true
	}
	failing, err := callStore(r.storeCtx, r, storeTimeout, func(ctx context.Context) (bool, error) {
		for _, err := range store.AllFailing(ctx) {
			return true, err
		}
		return false, nil
	})
	return failing || err != nil
}

// failingLister is a Store that can tell whether a message is failing, as those of pgstore, sqlstore and mongostore can.
type failingLister interface {
	AllFailing(ctx context.Context) iter.Seq2[Record, error]
}
