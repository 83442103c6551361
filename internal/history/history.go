// Package history keeps a record of a failing message from one delivery to the next.
package history

import (
	"hash/maphash"
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Size is how many of the latest records are kept at least: ten times the deliveries that a
	// consumer holds by default.
	Size = 10_000
	// TTL ends the record of a message that another replica must have settled.
	TTL = time.Hour

	sweepInterval = time.Minute
)

// History maps keys to records. Like the guard, it bounds its memory with two generations. It
// stores hashes of the keys, since ids may have any length. The zero History is ready for use by
// any goroutine.
type History[K comparable, R any] struct {
	size atomic.Int64 // spares callers the lock while nothing fails

	mu         sync.Mutex
	young, old map[uint64]entry[R]
	swept      time.Time
}

type entry[R any] struct {
	record R
	saved  time.Time
}

var seed = maphash.MakeSeed()

// Save sets the record of a key.
func (h *History[K, R]) Save(key K, record R) {
	hash := maphash.Comparable(seed, key)
	h.lock()
	defer h.unlock()
	if h.young == nil || len(h.young) >= Size {
		h.young, h.old = make(map[uint64]entry[R]), h.young
	}
	h.young[hash] = entry[R]{record, time.Now()}
	delete(h.old, hash)
}

// Load returns the record of a key, if it has one.
func (h *History[K, R]) Load(key K) (record R, found bool) {
	if h.Len() == 0 {
		return record, false
	}
	hash := maphash.Comparable(seed, key)
	h.lock()
	defer h.unlock()
	e, found := h.young[hash]
	if !found {
		e, found = h.old[hash]
	}
	if !found || time.Since(e.saved) >= TTL {
		return record, false
	}
	return e.record, true
}

// Forget removes the record of a key.
func (h *History[K, R]) Forget(key K) {
	if h.Len() == 0 {
		return
	}
	hash := maphash.Comparable(seed, key)
	h.lock()
	defer h.unlock()
	delete(h.young, hash)
	delete(h.old, hash)
}

// Len returns how many records take memory.
func (h *History[K, R]) Len() int { return int(h.size.Load()) }

// lock also removes expired records now and then, so that an empty History is cheap again.
func (h *History[K, R]) lock() {
	h.mu.Lock()
	if time.Since(h.swept) < sweepInterval {
		return
	}
	h.swept = time.Now()
	expired := func(_ uint64, e entry[R]) bool { return h.swept.Sub(e.saved) >= TTL }
	maps.DeleteFunc(h.young, expired)
	maps.DeleteFunc(h.old, expired)
}

func (h *History[K, R]) unlock() {
	h.size.Store(int64(len(h.young) + len(h.old)))
	h.mu.Unlock()
}
