// Package latch has a context that is cheap enough to give to each message.
package latch

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Latch is a context without values or deadline, which End cancels. The zero value is ready for
// use. It allocates a standard context only for a caller that needs a channel.
type Latch struct {
	ended atomic.Bool

	mu       sync.Mutex // protects what follows
	watches  int        // how often AfterFunc has set onEnd
	onEnd    caller
	standard *standard
}

// caller holds a func in such a way that the exported types that hold a Latch stay comparable.
type caller interface{ call() }

type callerFunc func()

func (f callerFunc) call() { f() }

type standard struct {
	ctx    context.Context
	cancel context.CancelFunc
}

// End cancels the context. It doesn't block, and may be repeated.
func (l *Latch) End() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ended.Store(true)
	if l.standard != nil {
		l.standard.cancel()
	}
	if l.onEnd != nil {
		go l.onEnd.call()
		l.onEnd = nil
	}
}

// Deadline reports that there is none.
func (l *Latch) Deadline() (time.Time, bool) { return time.Time{}, false }

// Done returns a channel that End closes.
func (l *Latch) Done() <-chan struct{} { return l.context().Done() }

// Value lets package context attach children without a goroutine.
func (l *Latch) Value(key any) any { return l.context().Value(key) }

// Err returns context.Canceled after End.
func (l *Latch) Err() error {
	if l.ended.Load() {
		return context.Canceled
	}
	return nil
}

func (l *Latch) context() context.Context {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.standard == nil {
		l.standard = new(standard)
		l.standard.ctx, l.standard.cancel = context.WithCancel(context.Background())
		if l.ended.Load() {
			l.standard.cancel()
		}
	}
	return l.standard.ctx
}

// AfterFunc is [context.AfterFunc]. For one function at a time, a Latch costs much less.
func AfterFunc(ctx context.Context, f func()) (stop func() bool) {
	if l, ok := ctx.(*Latch); ok {
		if number, ok := l.watch(f); ok {
			return func() bool { return l.unwatch(number) }
		}
	}
	return context.AfterFunc(ctx, f)
}

func (l *Latch) watch(f callerFunc) (number int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.onEnd != nil || l.ended.Load() {
		return 0, false
	}
	l.watches++
	l.onEnd = f
	return l.watches, true
}

func (l *Latch) unwatch(number int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.onEnd == nil || l.watches != number {
		return false
	}
	l.onEnd = nil
	return true
}
