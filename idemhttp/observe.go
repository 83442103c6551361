package idemhttp

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/logging"
)

func (x *exchange) observe(result idem.Result, reason string, err error) {
	e := idem.Event{Result: result, Name: x.name, ID: x.key, Reason: reason, Err: err, Waited: time.Since(x.arrived)}
	if !x.call.began.IsZero() {
		e.Attempt, e.Duration, e.Waited = 1, x.call.took, x.call.began.Sub(x.arrived)
	}
	defer func() { // a panic would cut off the response to work that is committed
		if v := recover(); v != nil {
			x.log(slog.LevelError, "Observe panicked", "panic", v)
		}
	}()
	x.policy.Observe(x.r.Context(), e)
}

// logError logs nothing if a context was cancelled: then the client has hung up.
func (x *exchange) logError(text string, err error, attrs ...any) {
	if !errors.Is(err, context.Canceled) {
		x.log(slog.LevelError, text, append([]any{"error", err}, attrs...)...)
	}
}

const refusalLogInterval = 10 * time.Second

// refusalCount counts the requests that were refused for one reason since its last log line.
type refusalCount struct {
	unlogged atomic.Int64
	throttle backoff.Throttle
}

// logRefusal logs each reason at most once in refusalLogInterval, since an outage refuses every request.
func (x *exchange) logRefusal(p Problem) {
	if errors.Is(p.cause, context.Canceled) {
		return // the client has hung up
	}
	entry, _ := x.refusals.LoadOrStore(p.Reason, new(refusalCount))
	count := entry.(*refusalCount)
	count.unlogged.Add(1)
	if count.throttle.Allow(refusalLogInterval) {
		x.logError("request refused", p.cause, "reason", p.Reason, "count", count.unlogged.Swap(0))
	}
}

// warnOnce logs each text once for the endpoint.
func (x *exchange) warnOnce(text string, attrs ...any) {
	if _, logged := x.warned.LoadOrStore(text, nil); !logged {
		x.log(slog.LevelWarn, text, attrs...)
	}
}

func (x *exchange) log(level slog.Level, text string, attrs ...any) {
	logging.Log(x.r.Context(), x.policy.Logger, level, "idemhttp: "+text, append([]any{"endpoint", x.name}, attrs...)...)
}
