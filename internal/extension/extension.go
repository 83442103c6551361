// Package extension keeps extending the ack deadline of a delivery.
package extension

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/latch"
	"github.com/idem-go/idem/internal/logging"
)

// Delivery is a delivery with an ack deadline.
type Delivery interface {
	Extend(context.Context) (next time.Duration)
}

// Config is what an Extension works with.
type Config struct {
	Delivery Delivery
	Missed   func(Delivery) bool // reports whether the delivery is lost, once Extend has returned 0
	Parent   context.Context     // its end ends the Extension
	Values   context.Context     // for Extend
	MaxRun   time.Duration       // a longer run counts as hung, and must not keep its message forever
	Logger   *slog.Logger
}

// Extension calls a delivery's Extend until it is stopped. A nil Extension can be stopped and told
// of runs.
type Extension struct {
	config     Config
	ctx        extendContext
	stopParent func() bool  // nil if the parent can't end
	timer      *time.Timer  // for the second call
	runStart   atomic.Int64 // in Unix nanoseconds; 0 between runs
}

// extendContext is a latch with values.
type extendContext struct {
	latch.Latch
	values context.Context
}

func (c *extendContext) Value(key any) any {
	if v := c.Latch.Value(key); v != nil {
		return v
	}
	return c.values.Value(key)
}

// Start makes the first call of Extend.
func Start(c Config) *Extension {
	e := &Extension{config: c, ctx: extendContext{values: c.Values}}
	if c.Parent.Done() != nil {
		e.stopParent = context.AfterFunc(c.Parent, e.ctx.End)
	}
	if next := e.call(); next > 0 {
		e.timer = time.AfterFunc(next, e.repeat)
	} else {
		e.endIfMissed()
	}
	return e
}

// Context returns a context that ends when the deadline is missed, with the parent, or with Stop.
func (e *Extension) Context() context.Context { return &e.ctx.Latch }

func (e *Extension) call() (next time.Duration) {
	defer func() {
		if v := recover(); v != nil {
			logging.Log(&e.ctx, e.config.Logger, slog.LevelError, "idem: Extend panicked, so the broker may deliver the message again", "panic", v)
		}
	}()
	return e.config.Delivery.Extend(&e.ctx)
}

func (e *Extension) repeat() {
	for e.ctx.Err() == nil && !e.hangs() {
		next := e.call()
		if next <= 0 {
			break
		}
		backoff.Sleep(&e.ctx, next)
	}
	e.endIfMissed()
}

func (e *Extension) endIfMissed() {
	if e.ctx.Err() == nil && e.config.Missed(e.config.Delivery) {
		e.ctx.End()
	}
}

func (e *Extension) hangs() bool {
	start := e.runStart.Load()
	return start != 0 && time.Since(time.Unix(0, start)) > e.config.MaxRun
}

// BeginRun notes the start of a run of the handler.
func (e *Extension) BeginRun(now time.Time) {
	if e != nil {
		e.runStart.Store(now.UnixNano())
	}
}

// EndRun notes that the handler has returned.
func (e *Extension) EndRun() {
	if e != nil {
		e.runStart.Store(0)
	}
}

// Stop ends the calls of Extend.
func (e *Extension) Stop() {
	if e == nil {
		return
	}
	e.ctx.End()
	if e.stopParent != nil {
		e.stopParent()
	}
	if e.timer != nil {
		e.timer.Stop() // it would keep the message in memory
	}
}
