// Package inboxrun connects the Receiver and Batch with the inboxes that a handler calls. They put a Run
// into the handler's context, and each inbox notes its result there.
//
// A Run tells an inbox how many attempts its message has used. If that count has fallen, the message has
// been redriven, and the inbox forgets its earlier timeouts.
//
// A Run also warns of a handler that goes on after its inbox. The retry of such a handler gets
// idem.ErrDuplicate from the inbox, and if it returns that, the message is acked without the later steps.
// Another warning is for a guard that keeps messages from an inbox's fingerprint.
package inboxrun

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/ctxvalue"
	"github.com/idem-go/idem/internal/logging"
)

// maxPasses bounds the work for a run that calls an inbox for very many messages.
const maxPasses = 1000

// Message is an idem.Identity.
type Message struct{ ID, Destination string }

// Pass is the call of an inbox that has committed a message, or has found it to be a duplicate.
type Pass struct {
	Message   Message
	Consumer  string
	Committed bool
}

var inUse atomic.Bool

// Enable says that the process has an inbox. Until then, runs are spared the allocation of a Run.
func Enable() { inUse.Store(true) }

// Limits bounds the warnings of one Receiver.
type Limits struct {
	hasRun, secondInboxLogged atomic.Bool
	failureLog                backoff.Throttle
}

// Run is the context of one call of a handler. Any number of goroutines may use it.
type Run struct {
	context.Context
	Message      Message // empty for the call of a batch
	AttemptsUsed int     // by the message so far; in a batch, by its first message
	logger       *slog.Logger
	limits       *Limits
	guardLogged  *atomic.Bool // nil unless the message has passed a guard

	mu     sync.Mutex
	passes []Pass
}

type runKey struct{}

// Begin returns the context for a handler, and its Run, which is nil in a process without an inbox.
// A Receiver's first run always gets one, since a handler may make its inboxes only when it is called.
func Begin(ctx context.Context, m Message, attemptsUsed int, logger *slog.Logger, limits *Limits) (context.Context, *Run) {
	if !inUse.Load() && (limits.hasRun.Load() || limits.hasRun.Swap(true)) {
		return ctx, nil
	}
	run := &Run{Context: ctx, Message: m, AttemptsUsed: attemptsUsed, logger: logger, limits: limits}
	return run, run
}

// BeginBatch is Begin for the call of a batch, whose ctx has the values of one of its messages.
func BeginBatch(ctx context.Context) (context.Context, *Run) {
	first := From(ctx)
	if first == nil {
		return ctx, nil
	}
	run := &Run{Context: ctx, AttemptsUsed: first.AttemptsUsed, logger: first.logger, limits: first.limits}
	return run, run
}

// From returns the Run that ctx belongs to, or nil.
func From(ctx context.Context) *Run {
	run, _ := ctxvalue.Get[*Run](ctx, runKey{})
	return run
}

// Value implements context.Context.
func (r *Run) Value(key any) any {
	if key == (runKey{}) {
		return r
	}
	return r.Context.Value(key)
}

// Passes returns the passes so far. A nil Run has none.
func (r *Run) Passes() []Pass {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.passes
}

// Note records the call of an inbox, and warns if the message has passed one before in this run.
func (r *Run) Note(call Pass, passed bool) {
	r.mu.Lock()
	earlier := r.passes
	if passed && len(earlier) < maxPasses {
		r.passes = append(r.passes, call)
	}
	r.mu.Unlock()
	i := slices.IndexFunc(earlier, func(p Pass) bool { return p.Message == call.Message })
	if i >= 0 && !r.limits.secondInboxLogged.Swap(true) {
		r.warn("idem: a handler calls a second inbox for one message, so a duplicate of the first may ack it without the second",
			earlier[i], "second_consumer", call.Consumer, "hint", "use idemstore.Do for each step, which returns nil for a duplicate")
	}
}

// WarnOfFailure warns if p has committed its message, for which the handler has then returned err.
func (r *Run) WarnOfFailure(p Pass, err error) {
	if p.Committed && r.limits.failureLog.Allow(time.Minute) {
		r.warn("idem: a handler failed after its inbox had committed, so its retry is a duplicate and may be acked without the failed step",
			p, "error", err, "hint", "move that step into the inbox, or use idemstore.Do, which returns nil for a duplicate")
	}
}

// NoteGuard records that the message has passed a guard. The Receiver calls it before the handler, with
// the same flag for all of its runs.
func (r *Run) NoteGuard(logged *atomic.Bool) { r.guardLogged = logged }

// NoteFingerprint warns if an inbox has a fingerprint for the id that a guard has seen first. r may be nil.
func (r *Run) NoteFingerprint(m Message, consumer string) {
	isGuarded := r != nil && r.guardLogged != nil && m.ID != "" && m.ID == r.Message.ID
	if isGuarded && !r.guardLogged.Swap(true) {
		r.warn("idem: the guard skips a known id before the inbox compares fingerprints, so a message that reuses an id is acked without a run",
			Pass{Message: m, Consumer: consumer}, "hint", "remove Receiver.Guard, since the inbox skips duplicates")
	}
}

func (r *Run) warn(text string, p Pass, attrs ...any) {
	attrs = append([]any{"consumer", p.Consumer, "queue", p.Message.Destination, "id", p.Message.ID}, attrs...)
	logging.Log(r.Context, r.logger, slog.LevelWarn, text, attrs...)
}
