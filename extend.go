package idem

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/logging"
)

type extender interface {
	Delivery
	Extender
}

// extension calls a delivery's Extend until it is stopped. It also ends when one run of the
// handler takes longer than a lease, so that a handler that hangs doesn't keep its message
// forever.
type extension struct {
	ctx     context.Context // ends when the delivery is lost, and with stop
	cancel  context.CancelFunc
	logger  *slog.Logger
	timer   *time.Timer  // for the second call
	running atomic.Int64 // start of the run in Unix nanoseconds; 0 between runs
}

func startExtension(ctx context.Context, d extender, lease time.Duration, logger *slog.Logger) *extension {
	e := &extension{logger: logger}
	e.ctx, e.cancel = context.WithCancel(ctx)
	if next := e.call(d); next > 0 {
		e.timer = time.AfterFunc(next, func() { e.repeat(d, lease) })
	} else {
		e.endIfLost(d)
	}
	return e
}

func (e *extension) call(d extender) (next time.Duration) {
	defer func() {
		if v := recover(); v != nil {
			logging.Log(e.ctx, e.logger, slog.LevelError, "idem: Extend panicked, so the broker may deliver the message again", "panic", v)
		}
	}()
	return d.Extend(e.ctx)
}

func (e *extension) repeat(d extender, lease time.Duration) {
	for e.ctx.Err() == nil && !e.hangs(lease) {
		next := e.call(d)
		if next <= 0 {
			break
		}
		backoff.Sleep(e.ctx, next)
	}
	e.endIfLost(d)
}

func (e *extension) endIfLost(d Delivery) {
	if e.ctx.Err() == nil && d.Settled() == Unsettled && d.Lost() {
		e.cancel()
	}
}

func (e *extension) hangs(lease time.Duration) bool {
	since := e.running.Load()
	return since != 0 && time.Since(time.Unix(0, since)) > lease
}

// runs notes when a run has begun, or 0 when it has ended.
func (e *extension) runs(since int64) {
	if e != nil {
		e.running.Store(since)
	}
}

func (e *extension) stop() {
	if e == nil {
		return
	}
	e.cancel()
	if e.timer != nil {
		e.timer.Stop() // it would keep the message in memory
	}
}
