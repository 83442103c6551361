// Package semaphore bounds how many goroutines do something at once.
package semaphore

import "context"

// Semaphore has as many permits as its capacity, and its length is the number in use. A nil
// Semaphore bounds nothing.
type Semaphore chan struct{}

// Acquire waits for a permit. It reports false if ctx ends first.
func (s Semaphore) Acquire(ctx context.Context) bool {
	if s.TryAcquire() {
		return true
	}
	select {
	case s <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// TryAcquire takes a permit if one is free.
func (s Semaphore) TryAcquire() bool {
	if s == nil {
		return true
	}
	select {
	case s <- struct{}{}:
		return true
	default:
		return false
	}
}

// Release frees a permit.
func (s Semaphore) Release() {
	if s != nil {
		<-s
	}
}

// Permit is one goroutine's use of a Semaphore. It is held once at most, so its methods may be
// repeated.
type Permit struct {
	Of   Semaphore
	held bool
}

// Held reports whether the permit is held.
func (p *Permit) Held() bool { return p.held }

// Acquire returns when the permit is held, or ctx ends.
func (p *Permit) Acquire(ctx context.Context) { p.held = p.held || p.Of.Acquire(ctx) }

// TryAcquire reports whether the permit is held now. It doesn't wait.
func (p *Permit) TryAcquire() bool {
	p.held = p.held || p.Of.TryAcquire()
	return p.held
}

// Release frees the permit if it is held.
func (p *Permit) Release() {
	if p.held {
		p.held = false
		p.Of.Release()
	}
}
