package idemoutbox

import (
	"log/slog"
	"sync"
	"time"
)

// stallAfter is how long the Publisher, the Store or Observe may make no progress before the relay
// lets a standby try. The fault may be this replica's own, such as a route or a password.
const stallAfter = 30 * time.Second

// stall makes the relay offer its lease, if it is active.
func (r *relayRun) stall(in string) {
	select {
	case r.stalled <- in:
	default:
	}
}

func (r *relayRun) forgetStalls() {
	r.publishing.end()
	select {
	case <-r.stalled:
	default:
	}
}

// failureStreak measures for how long something has done nothing but fail.
type failureStreak struct {
	mu    sync.Mutex
	since time.Time
}

// extend records a failure of what has been tried since start. It reports true each time that
// the streak has lasted for another stallAfter.
func (s *failureStreak) extend(start time.Time) (stalled bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.since.IsZero() {
		s.since = start
	}
	if time.Since(s.since) < stallAfter {
		return false
	}
	s.since = time.Time{}
	return true
}

func (s *failureStreak) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.since = time.Time{}
}

// Acquire costs the database next to nothing, so its duration shows how long the relay's calls
// wait. The relay is starved after one long wait, or several short ones in a row at a full pool.
const (
	longWait   = time.Second
	shortWait  = 20 * time.Millisecond
	shortWaits = 3
)

const (
	fullPoolHint = "if handlers fill the connection pool, give the outbox its own; " +
		"a pooler such as PgBouncer has one pool for each user and database, so give the outbox its own user there; on SQLite, share one connection"
	freePoolHint    = "the database may be slow, or one of its hosts down; behind a pooler such as PgBouncer, the outbox needs its own user; on SQLite, share one connection"
	unknownPoolHint = "the database may be down or slow; if handlers fill the connection pool, give the outbox its own"
)

// watchForStarvation times a call of Acquire, which ends with done.
func (r *relayRun) watchForStarvation() (done func(error)) {
	var inUse, limit int
	store, ok := r.Store.(SQLStore)
	if ok {
		_ = r.catchPanic(r.runCtx, "Store", func() { inUse, limit = store.PoolUsage() })
	}
	start, full := time.Now(), limit > 0 && inUse >= limit
	return func(err error) {
		waited := time.Since(start)
		if full && waited >= shortWait {
			r.starvedInARow++
		} else {
			r.starvedInARow = 0
		}
		if starved := waited >= longWait || r.starvedInARow >= shortWaits; !starved || !r.starvedLog.Allow(logInterval) {
			return
		}
		args := []any{"waited", waited}
		switch {
		case !ok:
			args = append(args, "hint", unknownPoolHint)
		case full:
			args = append(args, "hint", fullPoolHint)
		case err == nil: // otherwise the logged error names the cause
			args = append(args, "hint", freePoolHint)
		}
		if ok {
			args = append(args, "pool_in_use", inUse, "pool_limit", limit)
		}
		r.log(r.runCtx, slog.LevelWarn, "idemoutbox: the relay waits for the database", args...)
	}
}
