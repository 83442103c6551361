package idem

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/logging"
)

// The values of [Event.Reason]. Dashboards depend on them.
const (
	reasonDuplicate    = "duplicate"
	reasonPostponed    = "postponed"
	reasonStopped      = "stopped"
	reasonRequested    = "by the handler"
	reasonHeld         = "held"
	reasonFailing      = "failing"
	reasonLost         = "lost"
	reasonAbandoned    = "abandoned"
	reasonSelfAcked    = "acked by the handler"
	reasonSelfRejected = "rejected by the handler"
	reasonSelfRequeued = "given back by the handler"
)

// logInterval is how often a condition that lasts is logged.
const logInterval = time.Minute

// logLimits bounds how often a Receiver logs each kind of trouble.
type logLimits struct {
	missingID, unreachableAttempts atomic.Bool // once

	failure, failing, slow, lost, overtaken, arrivedAcked, brokerError backoff.Throttle
}

// throttled returns level once in each logInterval, and otherwise Debug.
func throttled(throttle *backoff.Throttle, level slog.Level) slog.Level {
	if throttle.Allow(logInterval) {
		return level
	}
	return slog.LevelDebug
}

// observe calls Observe. A panic in it is logged and changes nothing.
func (t *task[D]) observe(result Result, reason string, err error) {
	if t.r.Observe == nil {
		return
	}
	defer func() {
		if v := recover(); v != nil {
			t.log(slog.LevelError, "idem: Observe panicked", slog.Any("panic", v))
		}
	}()
	e := Event{
		Result: result, Reason: reason, Err: err, System: "unknown", Name: t.id.Destination, ID: t.id.ID,
		Attempt: t.run.number, Duration: t.run.took,
	}
	if d, ok := Delivery(t.d).(SystemNamer); ok {
		e.System = d.System()
	}
	if t.run.started.IsZero() {
		e.Waited = time.Since(t.arrived)
	} else {
		e.Waited = t.run.started.Sub(t.arrived)
	}
	t.run.took = 0 // a later event is not about this run
	t.r.Observe(t.handlerCtx, e)
}

func (t *task[D]) reportRetry() {
	t.logFailure("idem: the handler failed, it will run again")
	t.observe(Retried, "", t.failures.cause)
}

// logFailure logs the first failure of a delivery at Info, but only once a minute.
func (t *task[D]) logFailure(text string) {
	level := slog.LevelDebug
	if t.run.number == 1 {
		level = throttled(&t.r.logged.failure, slog.LevelInfo)
	}
	t.log(level, text, slog.Int("attempt", t.failures.runs), slog.Any("error", t.failures.cause))
}

// logRun logs what was amiss with a run, whatever its result.
func (t *task[D]) logRun(s situation) {
	if t.run.took > slowRun {
		t.log(throttled(&t.r.logged.slow, slog.LevelWarn), "idem: a handler ran for over a minute", slog.Duration("duration", t.run.took))
	}
	if s.lost && !s.settled && !s.stopping {
		t.log(throttled(&t.r.logged.lost, slog.LevelWarn), "idem: the delivery was lost while its handler ran; the broker delivers the message again",
			slog.Duration("duration", t.run.took), slog.Any("error", t.run.err))
	}
}

func (t *task[D]) warnIfArrivedAcked() {
	if t.run.number == 0 {
		t.log(throttled(&t.r.logged.arrivedAcked, slog.LevelWarn),
			"idem: a delivery arrived acked, so its handler doesn't run; for a source that acks on receipt, use idem.AutoAck")
	}
}

func (r *Receiver[D]) logOvertaken(m member) {
	if r.logged.overtaken.Allow(logInterval) {
		r.warn(context.Background(), "idem: a group goes on without a message that went back to the broker; return an error to keep the order",
			"group", m.group, "queue", m.id.Destination, "id", m.id.ID)
	}
}

func (t *task[D]) logBrokerError(verb string, err error) {
	if err == nil {
		return
	}
	t.r.monitor().setError(err)
	level, text := slog.LevelWarn, "idem: "+verb+" failed"
	switch {
	case t.d.Lost(): // a closed connection fails all its deliveries at once, and the adapter logs it
		level = slog.LevelDebug
	case verb == "requeue" && isLast(t.d):
		level, text = slog.LevelError, "idem: requeue failed, and the message may be lost: this was its last delivery"
	case t.brokerFailed: // a rejection is repeated for as long as it takes
		level = throttled(&t.r.logged.brokerError, level)
	}
	t.brokerFailed = true
	t.log(level, text, slog.String("verb", verb), slog.Any("error", err))
}

// protect calls a function of the user's, and returns its panic as an error.
func (t *task[D]) protect(name string, call func()) (err error) {
	defer t.recover(name, &err)
	call()
	return nil
}

// recover turns a panic into an error. It logs the stack of a delivery's first one.
func (t *task[D]) recover(name string, err *error) {
	if v := recover(); v != nil {
		*err = fmt.Errorf("idem: panic: %v", v)
		if !t.panicked {
			t.panicked = true
			t.log(slog.LevelError, "idem: "+name+" panicked", slog.Any("panic", v), slog.String("stack", string(debug.Stack())))
		}
	}
}

// log adds the queue and the id. It allocates nothing if the level is off.
func (t *task[D]) log(level slog.Level, text string, attrs ...slog.Attr) {
	defer logging.Recover(text)
	if logger := t.r.logger(); logger.Enabled(t.handlerCtx, level) {
		attrs = append(attrs, slog.String("queue", t.id.Destination), slog.String("id", t.id.ID))
		logger.LogAttrs(t.handlerCtx, level, text, attrs...)
	}
}

func (r *Receiver[D]) warn(ctx context.Context, text string, args ...any) {
	logging.Log(ctx, r.Logger, slog.LevelWarn, text, args...)
}
