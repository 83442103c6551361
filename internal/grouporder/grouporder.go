// Package grouporder lets the messages of each group run one at a time, in the order of their arrival.
package grouporder

import (
	"sync"
	"sync/atomic"
	"time"
)

// Groups has a queue of tickets for each group, of which the first may run. Its methods may be
// called from any goroutine.
type Groups struct {
	mu       sync.Mutex
	last     map[string]*Ticket // of each group's queue
	reserved map[Member]*Ticket // the tickets that wait for a redelivery
	stopped  bool               // nothing is parked any more
}

// Member names a message and its group.
type Member struct{ Group, Destination, ID string }

// Ticket is a message's position in its group.
type Ticket struct {
	Member
	first          atomic.Bool
	waiter         Waiter // nil unless the message is parked
	previous, next *Ticket
}

// MayRun reports whether t is the first of its group, or the nil Ticket of a message without one.
func (t *Ticket) MayRun() bool { return t == nil || t.first.Load() }

func (t *Ticket) unpark() Waiter {
	w := t.waiter
	t.waiter = nil
	return w
}

// Waiter is a parked message. Wake may be called under the lock, and must not block.
type Waiter interface{ Wake() }

// Wake wakes w unless it is nil.
func Wake(w Waiter) {
	if w != nil {
		w.Wake()
	}
}

// Signal is a Waiter that is closed when it is woken.
type Signal chan struct{}

// Wake closes s.
func (s Signal) Wake() { close(s) }

// New returns Groups without messages.
func New() *Groups {
	return &Groups{last: make(map[string]*Ticket), reserved: make(map[Member]*Ticket)}
}

// Join puts a message at the end of its group, or at the position that is reserved for it.
func (g *Groups) Join(m Member) *Ticket {
	t := &Ticket{Member: m}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.insert(t, g.last[m.Group])
	if earlier := g.reserved[m]; earlier != nil {
		delete(g.reserved, m)
		g.replace(earlier, t)
	}
	return t
}

// Park has w woken when t may run, or after Stop.
func (g *Groups) Park(t *Ticket, w Waiter) {
	g.mu.Lock()
	defer g.mu.Unlock()
	t.waiter = w
	if g.stopped || t.MayRun() {
		Wake(t.unpark())
	}
}

// Stop wakes all parked messages, so that they are requeued.
func (g *Groups) Stop() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.stopped = true
	for _, t := range g.last {
		for t.previous != nil {
			t = t.previous
		}
		for ; t != nil; t = t.next {
			Wake(t.unpark())
		}
	}
}

// Leave removes t, and returns the parked message whose turn has come, if any. The caller has to
// wake it.
func (g *Groups) Leave(t *Ticket) Waiter {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.remove(t)
}

// Reserve keeps t's position for the redelivery of its message. If that doesn't come within the
// timeout, and later messages go on without it, overtaken is called.
func (g *Groups) Reserve(t *Ticket, timeout time.Duration, overtaken func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for later := t.next; later != nil; later = later.next {
		if later.Member == t.Member { // it is back already
			g.replace(t, later)
			return
		}
	}
	if g.reserved[t.Member] != nil { // by a duplicate further ahead
		Wake(g.remove(t))
		return
	}
	g.reserved[t.Member] = t
	time.AfterFunc(timeout, func() {
		if g.expire(t) {
			overtaken()
		}
	})
}

// expire ends a reservation that is still open, and reports whether messages wait behind it.
func (g *Groups) expire(t *Ticket) (overtaken bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.reserved[t.Member] != t {
		return false
	}
	delete(g.reserved, t.Member)
	for later := t.next; later != nil && !overtaken; later = later.next {
		overtaken = g.reserved[later.Member] != later
	}
	Wake(g.remove(t))
	return overtaken
}

// The callers of the following methods hold the lock.

// replace moves a later ticket to the position of t.
func (g *Groups) replace(t, later *Ticket) {
	g.remove(later)
	g.insert(later, t)
	Wake(g.remove(t))
}

// insert puts t behind previous, which is nil if the group is empty.
func (g *Groups) insert(t, previous *Ticket) {
	if previous == nil {
		t.first.Store(true)
	} else {
		t.previous, t.next, previous.next = previous, previous.next, t
	}
	if t.next == nil {
		g.last[t.Group] = t
	} else {
		t.next.previous = t
	}
}

// remove returns the parked message that may run since t has left, or nil.
func (g *Groups) remove(t *Ticket) Waiter {
	previous, next := t.previous, t.next
	t.previous, t.next = nil, nil
	switch {
	case previous == nil && next == nil:
		delete(g.last, t.Group)
	case previous == nil:
		next.previous = nil
		next.first.Store(true)
		return next.unpark()
	case next == nil:
		previous.next, g.last[t.Group] = nil, previous
	default:
		previous.next, next.previous = next, previous
	}
	return nil
}
