package idem

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"time"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/batch"
	"github.com/idem-go/idem/internal/ctxjoin"
	"github.com/idem-go/idem/internal/logging"
)

// member is one run of a message under a [Batch].
type member[D Delivery] struct {
	ctx       context.Context
	d         D
	lastStart time.Time  // of a call with this message; zero without a deadline
	result    chan error // gets one value
}

// newMember leaves a call half of the message's time. With less, the message would end the context
// of its whole batch early, and a timeout would say nothing about the message.
func newMember[D Delivery](ctx context.Context, d D) *member[D] {
	m := &member[D]{ctx: ctx, d: d, result: make(chan error, 1)}
	if deadline, ok := ctx.Deadline(); ok {
		m.lastStart = deadline.Add(-time.Until(deadline) / 2)
	}
	return m
}

// obstacle returns the message's result if it can't be part of a call that begins now, or else nil.
func (m *member[D]) obstacle(now time.Time) error {
	switch {
	case m.d.Settled() != Unsettled:
		return errors.New("idem: the delivery was settled while it waited for its batch")
	case m.d.Lost():
		return Transient(errLost)
	case m.ctx.Err() != nil, !m.lastStart.IsZero() && now.After(m.lastStart):
		return errNoCall
	}
	return nil
}

// batchCalls calls the handler of a [Batch] until each member of a batch has its result.
type batchCalls[D Delivery] struct {
	handle             func(context.Context, []D) error
	splitLog, panicLog backoff.Throttle
}

// run gives each member its result as soon as that is known.
func (c *batchCalls[D]) run(members []*member[D]) {
	members = callable(members)
	if len(members) == 0 {
		return
	}
	ended, err := c.call(members)
	results, split := resultsOf(err, len(members), ended)
	var again []*member[D]
	for i, m := range members {
		switch {
		case split && m.d.Settled() != Unsettled:
			m.result <- err
		case split, results[i] == batch.ErrAgain: //nolint:errorlint // it is never wrapped
			again = append(again, m)
		default:
			m.result <- results[i]
		}
	}
	if !split {
		c.run(again)
		return
	}
	c.log(members[0].ctx, throttled(&c.splitLog, slog.LevelInfo), "idem: a batch failed, and is split", "messages", len(members), "error", err)
	c.run(again[:len(again)/2])
	c.run(again[len(again)/2:])
}

// callable returns the members that may be part of a call, and gives the others their results.
func callable[D Delivery](members []*member[D]) []*member[D] {
	now, rest := time.Now(), members[:0]
	for _, m := range members {
		if err := m.obstacle(now); err != nil {
			m.result <- err
		} else {
			rest = append(rest, m)
		}
	}
	return rest
}

// call returns the handler's error, and whether its context had ended by then. The handler has a
// goroutine of its own, so that runtime.Goexit leaves no member without a result.
func (c *batchCalls[D]) call(members []*member[D]) (ended bool, err error) {
	deliveries, contexts := make([]D, len(members)), make([]context.Context, len(members))
	for i, m := range members {
		deliveries[i], contexts[i] = m.d, m.ctx
	}
	ctx := contexts[0]
	if len(members) > 1 {
		var cancel context.CancelFunc
		ctx, cancel = ctxjoin.EndingWith(ctx, contexts[1:]...)
		defer cancel()
	}
	returned := make(chan error)
	go func() {
		err := errAbandoned
		defer func() { returned <- err }()
		defer c.recover(ctx, &err)
		err = inspected(batch.Call[BatchErrors](deliveries, func(passed []D) error { return c.handle(ctx, passed) }))
	}()
	err = <-returned
	return hasEnded(ctx), err
}

// hasEnded doesn't wait for the timer of ctx, which a driver's own deadline may be ahead of.
func hasEnded(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && !time.Now().Before(deadline)
}

// inspected returns err. If its methods panic, as those of a nil pointer may, they do so here.
func inspected(err error) error {
	_ = errors.Is(err, errAbandoned)
	return err
}

func (c *batchCalls[D]) recover(ctx context.Context, err *error) {
	if v := recover(); v != nil {
		*err = fmt.Errorf("idem: panic: %v", v)
		c.log(ctx, throttled(&c.panicLog, slog.LevelError), "idem: the handler panicked", "panic", v, "stack", string(debug.Stack()))
	}
}

func (c *batchCalls[D]) log(ctx context.Context, level slog.Level, text string, args ...any) {
	logging.Log(ctx, consumeOf(ctx).logger, level, text, args...)
}

// resultsOf returns what the error of a call means for each of its n messages, or reports that
// only a split can tell.
func resultsOf(err error, n int, contextEnded bool) (results []error, split bool) {
	each, isEach := err.(BatchErrors) //nolint:errorlint // a wrapper may add a failure of the whole batch
	excused := contextEnded && n > 1  // any message may have been the slow one
	switch {
	case isEach && len(each) != n:
		err = batch.WrongLength(len(each), n)
		if n > 1 {
			err = Transient(err)
		}
	case isEach && excused:
		return excuseFailures(each), false
	case isEach:
		return each, false
	case n == 1, err == nil, IsTransient(err) && outcomeOf(err) == Unsettled:
	case excused:
		err = excuse(err)
	default:
		return nil, true
	}
	results = make([]error, n)
	for i := range results {
		results[i] = err
	}
	return results, false
}

func excuseFailures(results []error) []error {
	excused := make([]error, len(results))
	for i, err := range results {
		if outcome := outcomeOf(err); outcome != Ack && outcome != Postpone {
			err = excuse(err)
		}
		excused[i] = err
	}
	return excused
}

// excuse makes err a failure that uses no attempt, whatever outcome it asks for.
func excuse(err error) error { return Transient(WithOutcome(err, Unsettled)) }
