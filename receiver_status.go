package idem

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/logging"
)

// Status is a snapshot of a [Receiver], for probes and metrics. Use Consuming for readiness, and
// OldestRun for liveness. An idle consumer is healthy, however old its LastSuccess is.
//
// If Running stays near Workers, the consumer has too few workers, and falls behind. A consumer can also
// fall behind with idle workers, so watch the age of its messages too, with [Event.SentAt]. Workers stay
// idle if the guard or the ack takes longer than the handler. They also stay idle if the backlog is in a few
// groups or partitions, since each of those runs one message at a time. In that case Waiting is high.
type Status struct {
	// Consuming reports whether messages can arrive: an adapter or a Consume is at work, or
	// Receive has been called, and no [Link] is down.
	Consuming bool

	Running    int // handlers
	BackingOff int // deliveries that have failed, and wait for their next attempt
	Waiting    int // deliveries that wait for a worker, their group, a duplicate, the guard or the broker

	OldestRun   time.Duration // how long the oldest of the running handlers has run; 0 if none runs
	LastSuccess time.Time     // when a message was last handled; zero if none was
	LastError   error         // of a handler or the broker; a later success doesn't clear it
	LastErrorAt time.Time

	// OldestFailure is the longest time since an unsettled message first failed; 0 if none has failed. A
	// message that comes back to this Receiver keeps its first failure, even after Postpone. A handler's own
	// requeue counts as a failure, and so does a delivery's method Postpone on SQS and JetStream.
	//
	// On another replica the time starts anew, so it can fall after HoldTimeout although the message still
	// fails. On Lambda it is 0 between invocations, so it can't raise an alert there.
	OldestFailure time.Duration

	// Workers is how many handlers may run at once, over all running calls of Consume. It is 0 on
	// Watermill and Lambda, which call Receive.
	Workers int
}

// Status returns what r is doing now, over all its calls of Consume and Receive.
func (r *Receiver[D]) Status() Status { return r.monitor().status() }

// Link is how an adapter tells a [Receiver] whether it can reach its broker. Its methods may be
// called from any goroutine.
type Link struct {
	monitor *monitor
	logger  *slog.Logger
	queue   string

	up       atomic.Bool
	warned   atomic.Bool // and the recovery hasn't been logged yet
	warnings backoff.Throttle
}

// linkLogInterval is how often a Link that stays down says so.
const linkLogInterval = 30 * time.Second

// NewLink returns the link for one queue, which is down until Up is called. Close it when the
// adapter stops.
func (r *Receiver[D]) NewLink(queue string) *Link {
	l := &Link{monitor: r.monitor(), logger: r.logger(), queue: queue}
	l.monitor.addLink(l)
	return l
}

// Up reports that the broker can be reached. It is cheap enough for every fetch.
func (l *Link) Up(ctx context.Context) {
	if !l.up.Swap(true) && l.warned.Swap(false) {
		logging.Log(ctx, l.logger, slog.LevelInfo, "idem: consuming again", "queue", l.queue)
	}
}

// Down reports why no messages can arrive. Call it after each failure: it logs a warning, at most
// one in 30 seconds.
func (l *Link) Down(ctx context.Context, err error) {
	l.monitor.setError(err)
	l.up.Store(false)
	if l.warnings.Allow(linkLogInterval) {
		l.warned.Store(true)
		logging.Log(ctx, l.logger, slog.LevelWarn, "idem: not consuming, trying again", "queue", l.queue, "error", err)
	}
}

// Close removes the link from the Receiver's [Status].
func (l *Link) Close() { l.monitor.removeLink(l) }

// phase is what an unsettled delivery is doing.
type phase uint8

const (
	phaseWaiting phase = iota
	phaseRunning
	phaseBackingOff
)

// activity is the part of a task that other goroutines see. The monitor's lock protects it.
type activity struct {
	index        int // in monitor.active
	id           Identity
	phase        phase
	runningSince time.Time // only in phaseRunning
	failingSince time.Time // zero if the message hasn't failed
}

// monitor knows what a Receiver is doing, for its Status and its watchdog.
type monitor struct {
	consumes atomic.Int64 // calls of Consume that take messages
	workers  atomic.Int64 // of the calls of Consume that haven't returned
	receives atomic.Bool  // Receive has been called

	unitsChecked atomic.Bool // shared with the Receivers of WithHandle, which have the same settings

	mu          sync.Mutex
	active      []*activity
	links       []*Link
	watched     bool // the watchdog's timer is set
	lastSuccess time.Time
	lastError   error
	lastErrorAt time.Time
}

// add reports whether the caller has to start the watchdog.
func (m *monitor) add(a *activity, id Identity) (unwatched bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	a.index, a.id = len(m.active), id
	m.active = append(m.active, a)
	unwatched, m.watched = !m.watched, true
	return unwatched
}

// remove takes the time at which the message was handled, or zero.
func (m *monitor) remove(a *activity, handled time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	last := len(m.active) - 1
	m.active[last].index = a.index
	m.active[a.index], m.active[last] = m.active[last], nil
	m.active = m.active[:last]
	if handled.After(m.lastSuccess) {
		m.lastSuccess = handled
	}
}

func (m *monitor) startRun(a *activity, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	a.phase, a.runningSince = phaseRunning, now
}

func (m *monitor) enter(a *activity, p phase) {
	m.mu.Lock()
	defer m.mu.Unlock()
	a.phase = p
}

func (m *monitor) setFailing(a *activity, since time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	a.failingSince = since
}

// setError ignores nil.
func (m *monitor) setError(err error) {
	if err == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lastError, m.lastErrorAt = err, time.Now()
}

func (m *monitor) addLink(l *Link) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.links = append(m.links, l)
}

func (m *monitor) removeLink(l *Link) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.links = slices.DeleteFunc(m.links, func(other *Link) bool { return other == l })
}

// inspect returns copies of all activities to the watchdog, which ends if there are none.
func (m *monitor) inspect() []activity {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := make([]activity, len(m.active))
	for i, a := range m.active {
		all[i] = *a
	}
	m.watched = len(all) > 0
	return all
}

func (m *monitor) status() Status {
	m.mu.Lock()
	defer m.mu.Unlock()
	started := len(m.links) > 0 || m.consumes.Load() > 0 || m.receives.Load()
	down := slices.ContainsFunc(m.links, func(l *Link) bool { return !l.up.Load() })
	s := Status{Consuming: started && !down, LastSuccess: m.lastSuccess, LastError: m.lastError, LastErrorAt: m.lastErrorAt}
	s.Workers = int(m.workers.Load())
	for _, a := range m.active {
		if !a.failingSince.IsZero() {
			s.OldestFailure = max(s.OldestFailure, time.Since(a.failingSince))
		}
		switch a.phase {
		case phaseRunning:
			s.Running++
			s.OldestRun = max(s.OldestRun, time.Since(a.runningSince))
		case phaseBackingOff:
			s.BackingOff++
		case phaseWaiting:
			s.Waiting++
		}
	}
	return s
}
