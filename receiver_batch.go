package idem

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/batch"
	"github.com/idem-go/idem/internal/ctxjoin"
	"github.com/idem-go/idem/internal/logging"
	"github.com/idem-go/idem/internal/semaphore"
)

// BatchOptions bound the calls of a [Batch].
type BatchOptions struct {
	// Size is the most messages in one call. 0 is 100.
	Size int

	// Concurrency is the most batches at once. As many retries may run beside them. 0 is 4.
	Concurrency int
}

const (
	defaultBatchSize        = 100
	defaultBatchConcurrency = 4
	batchLinger             = 50 * time.Millisecond
)

// BatchErrors is an error with which the handler of a [Batch] gives each message a result of its
// own, in the order of the messages. A result means what it would from [Receiver.Handle], so nil
// is a success. It is an error of the whole batch if it is wrapped, or if the handler has reordered
// the slice of messages. Return the result of [BatchErrors.Err].
type BatchErrors []error

// Err returns e if a message has failed, and otherwise nil. Return it in place of e, which is an
// error to a caller that checks for nil, and would roll back a transaction whose messages have
// all succeeded.
//
// Under [Batch], a nil result acks its message. So report it only after the commit of its work: if e
// rolls back a transaction of your own, return another error for the whole batch.
func (e BatchErrors) Err() error {
	if slices.ContainsFunc(e, func(err error) bool { return err != nil }) {
		return e
	}
	return nil
}

// Error counts the failures, and names the first.
func (e BatchErrors) Error() string {
	failures := e.Unwrap()
	if len(failures) == 0 {
		return fmt.Sprintf("none of %d messages failed", len(e))
	}
	return fmt.Sprintf("%d of %d messages failed, the first with: %v", len(failures), len(e), failures[0])
}

// Unwrap returns the results that aren't nil.
func (e BatchErrors) Unwrap() []error {
	var failures []error
	for _, err := range e {
		if err != nil {
			failures = append(failures, err)
		}
	}
	return failures
}

// Batch returns the Handle of a [Receiver] that passes concurrent messages to handle together. Each
// message of a batch keeps a worker, so give the Receiver Size × Concurrency of them. A batch starts
// at once if no other is running; otherwise when it is full, or after 50 ms.
//
// If handle returns nil or a [Transient] error, that is the result of each message. After any other
// error or outcome, or a panic, the batch is split, and handle is called with each half. So a call
// that fails must be safe to repeat. A message uses an attempt only if it fails alone, or by
// [BatchErrors]. Its retries run alone.
//
// The context of a call has the values of its first message's, and ends when that of any of its
// messages does. The failures of such a call use no attempt, unless it had just one message.
// A message that has waited for half of [Receiver.Timeout] is retried later, also without using one.
//
// Invalid arguments make each run return a Transient error that wraps [ErrInvalidOption].
func Batch[D Delivery](handle func(context.Context, []D) error, opts BatchOptions) func(context.Context, D) error {
	if err := opts.validate(handle != nil); err != nil {
		return func(context.Context, D) error { return Transient(err) } // which makes no dead letters
	}
	concurrency := cmp.Or(opts.Concurrency, defaultBatchConcurrency)
	b := &batcher[D]{
		calls:   batchCalls[D]{handle: handle},
		limits:  batch.Limits{Size: cmp.Or(opts.Size, defaultBatchSize), InFlight: concurrency, Linger: batchLinger},
		retries: make(semaphore.Semaphore, concurrency),
	}
	b.queue = batch.NewQueue(b.limits, b.calls.run)
	return b.receive
}

func (o BatchOptions) validate(hasHandler bool) error {
	switch {
	case !hasHandler:
		return fmt.Errorf("%w: the handler of a batch is nil", ErrInvalidOption)
	case o.Size < 0:
		return fmt.Errorf("%w: BatchOptions.Size is %d, must be at least 0", ErrInvalidOption, o.Size)
	case o.Concurrency < 0:
		return fmt.Errorf("%w: BatchOptions.Concurrency is %d, must be at least 0", ErrInvalidOption, o.Concurrency)
	}
	return nil
}

var errNoCall = Transient(errors.New("idem: the message has waited too long for a call of the batch's handler; " +
	"check Receiver.Timeout and BatchOptions.Concurrency"))

// batcher gathers concurrent runs into batches.
type batcher[D Delivery] struct {
	calls          batchCalls[D]
	limits         batch.Limits
	queue          *batch.Queue[*member[D]]
	retries        semaphore.Semaphore
	workersChecked atomic.Bool
}

// receive returns only when no call has the message, since that frees its claim and its group.
func (b *batcher[D]) receive(ctx context.Context, d D) error {
	b.checkWorkers(ctx)
	m := newMember(ctx, d)
	if isRetry(ctx) {
		return b.runAlone(m)
	}
	withdraw := b.queue.Add(m)
	select {
	case err := <-m.result:
		return err
	case <-ctx.Done():
	}
	if withdraw() {
		return errNoCall
	}
	return <-m.result
}

// runAlone keeps a message that hangs from failing one batch after another.
func (b *batcher[D]) runAlone(m *member[D]) error {
	if !b.retries.Acquire(m.ctx) {
		return errNoCall
	}
	defer b.retries.Release()
	b.calls.run([]*member[D]{m})
	return <-m.result
}

func (b *batcher[D]) checkWorkers(ctx context.Context) {
	if b.workersChecked.Load() || b.workersChecked.Swap(true) {
		return
	}
	if c := consumeOf(ctx); c.workers > 0 && c.workers < b.limits.Size {
		logging.Log(ctx, c.logger, slog.LevelWarn, "idem: too few workers to fill a batch",
			"workers", c.workers, "size", b.limits.Size, "hint", "give the Receiver Size × Concurrency workers, or lower Size")
	}
}

// The Receiver tells a Batch these things through the handler's context.
type (
	retryKey    struct{} // has a value if the message has failed before
	settingsKey struct{} // has a consumeSettings under Consume
)

type consumeSettings struct {
	workers int
	logger  *slog.Logger
}

func markRetry(ctx context.Context) context.Context {
	return context.WithValue(ctx, retryKey{}, true)
}

func isRetry(ctx context.Context) bool { return ctx.Value(retryKey{}) != nil }

func consumeOf(ctx context.Context) consumeSettings {
	settings, _ := ctx.Value(settingsKey{}).(consumeSettings)
	return settings
}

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
	mixLogged          atomic.Bool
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
		values := &firstValues{Context: ctx, all: contexts}
		defer c.warnOfMix(values)
		var cancel context.CancelFunc
		ctx, cancel = ctxjoin.EndingWith(values, contexts[1:]...)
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

// firstValues is the context of a batch's first message, which notes the keys that are read.
type firstValues struct {
	context.Context
	all  []context.Context
	keys sync.Map
}

func (v *firstValues) Value(key any) any {
	value := v.Context.Value(key)
	if _, internal := value.(context.Context); value != nil && !internal && reflect.ValueOf(key).Comparable() {
		v.keys.LoadOrStore(key, nil)
	}
	return value
}

// isMixed reports whether the values of key divide the messages as tenants would: some share one,
// and others don't. That leaves out a trace, of which each message has its own.
func (v *firstValues) isMixed(key any) bool {
	distinct, n := make(map[any]bool), 0
	for _, ctx := range v.all {
		if value := ctx.Value(key); value != nil && reflect.ValueOf(value).Comparable() {
			distinct[value], n = true, n+1
		}
	}
	return 1 < len(distinct) && len(distinct) < n
}

// warnOfMix finds a handler, or a hook of its pool, that takes one message's tenant for that of all.
func (c *batchCalls[D]) warnOfMix(v *firstValues) {
	for key := range v.keys.Range {
		if !c.mixLogged.Load() && v.isMixed(key) && !c.mixLogged.Swap(true) {
			c.log(v.Context, slog.LevelWarn, "idem: a batch has used its first message's context value, but other messages have another",
				"key", fmt.Sprintf("%T(%[1]v)", key), "hint", "if that is a tenant, give each tenant its own Batch or BatchInbox")
		}
	}
}
