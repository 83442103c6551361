// Package revocable makes the context of a run that has to stop when its message goes to another
// consumer.
package revocable

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/idem-go/idem/internal/latch"
)

// Scope ties the context of one run to its revocation.
type Scope struct {
	revocation   context.Context    // may be nil
	lazy         *revocableContext  // if there is a revocation, but no timeout
	cancel       context.CancelFunc // if there is a timeout
	stopWatching func() bool        // if there are both
}

// Begin returns a context that ends with its parent, with revocation unless that is nil, and
// after the timeout unless that is 0. Call End when the run is over.
func Begin(parent, revocation context.Context, timeout time.Duration) (context.Context, Scope) {
	ctx, s := parent, Scope{revocation: revocation}
	switch {
	case timeout > 0:
		ctx, s.cancel = context.WithTimeout(parent, timeout)
		if s.revoked() {
			s.cancel()
		} else if revocation != nil {
			s.stopWatching = latch.AfterFunc(revocation, s.cancel)
		}
	case revocation != nil:
		s.lazy = &revocableContext{parent: parent, revocation: revocation}
		ctx = s.lazy
	}
	return ctx, s
}

// End reports whether the run was revoked. It ends the context only if that has a timeout.
func (s Scope) End() (revoked bool) {
	if s.lazy != nil {
		return s.lazy.endRun()
	}
	if s.stopWatching != nil {
		s.stopWatching()
	}
	if s.cancel != nil {
		s.cancel()
	}
	return s.revoked()
}

func (s Scope) revoked() bool { return s.revocation != nil && s.revocation.Err() != nil }

// revocableContext is a handler's context that ends with its parent or its revocation, until
// endRun. Unlike a cancel function, endRun doesn't end it: the handler may have passed it to a call
// that completes later, such as an asynchronous publish.
type revocableContext struct {
	parent, revocation context.Context

	once                       sync.Once // sets the following at the first use, since that is costly
	merged                     context.Context
	stopParent, stopRevocation func() bool // nil if the run didn't use its context
}

func (c *revocableContext) Deadline() (time.Time, bool) { return c.parent.Deadline() }

func (c *revocableContext) Done() <-chan struct{} { return c.get().Done() }

func (c *revocableContext) Value(key any) any { return c.get().Value(key) }

func (c *revocableContext) Err() error {
	err := c.get().Err()
	if err != nil && errors.Is(context.Cause(c.merged), context.DeadlineExceeded) {
		return context.DeadlineExceeded
	}
	return err
}

func (c *revocableContext) get() context.Context {
	c.once.Do(c.merge)
	return c.merged
}

// merge doesn't make a child of the parent, which would keep it for as long as the Consume lasts.
func (c *revocableContext) merge() {
	merged, cancel := context.WithCancelCause(context.WithoutCancel(c.parent))
	follow := func() {
		switch {
		case c.parent.Err() != nil:
			cancel(context.Cause(c.parent))
		case c.revocation.Err() != nil:
			cancel(nil)
		}
	}
	follow() // either may have ended already
	c.merged = merged
	c.stopParent = context.AfterFunc(c.parent, follow)
	c.stopRevocation = latch.AfterFunc(c.revocation, follow)
}

// endRun reports whether the run was revoked.
func (c *revocableContext) endRun() (revoked bool) {
	revoked = c.revocation.Err() != nil
	if revoked {
		c.once.Do(c.merge)
	}
	c.once.Do(func() { c.merged = c.parent })
	if c.stopParent != nil {
		c.stopParent()
		c.stopRevocation()
	}
	return revoked
}
