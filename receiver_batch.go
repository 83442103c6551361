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
	"github.com/idem-go/idem/internal/inboxrun"
	"github.com/idem-go/idem/internal/logging"
	"github.com/idem-go/idem/internal/overtime"
	"github.com/idem-go/idem/internal/semaphore"
)

// BatchOptions bound the calls of a [Batch].
type BatchOptions struct {
	// Size is the most messages in one call. 0 is 100.
	Size int

	// Concurrency is the most batches at once. As many calls with retries may run beside them. 0 is 4.
	Concurrency int
}

const (
	defaultBatchSize        = 100
	defaultBatchConcurrency = 4
	batchLinger             = 50 * time.Millisecond
	firstBatchPause         = 5 * time.Millisecond
	maxBatchPause           = time.Second

	// So many failures in a row don't shrink the batches of retries. Any call may fail by chance. While
	// new messages fail too, the cause is probably an outage or a quota, which more calls would prolong.
	chanceFailures = 2
	outageFailures = 8

	// Each batch of new messages that succeeds makes up for two that have failed. Under a quota some calls
	// always succeed, and if one of them ended the pauses, batches would stay too small to recover.
	failuresPerSuccess = 2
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
// [BatchErrors].
//
// Retries never share a call with new messages. After a Transient error they have batches of their
// own, which shrink by half while they keep failing, and grow again when one succeeds. After any other failure,
// or a timeout, a message's retries run alone.
//
// The context of a call has the values of its first message's, and ends when that of any of its
// messages does. The failures of such a call use no attempt, unless it had just one message. Each call
// has the whole [Receiver.Timeout]: the time that its messages have waited is added to their deadline,
// also to one that a wrapper of Handle has set. A message that has waited that long for one is retried later.
//
// Invalid arguments make each run return a Transient error that wraps [ErrInvalidOption].
//
// While most calls with new messages fail, all calls pause for up to a second. If
// only some messages fail, such as those of one tenant, the others go on. But the healthy messages
// of a failed batch wait for one or more backoffs, and may need a call each, which can use up an
// API's quota. To avoid that, return Transient for just the affected messages, in BatchErrors.
func Batch[D Delivery](handle func(context.Context, []D) error, opts BatchOptions) func(context.Context, D) error {
	if err := opts.validate(handle != nil); err != nil {
		return func(context.Context, D) error { return Transient(err) } // which makes no dead letters
	}
	b := &batcher[D]{
		calls: batchCalls[D]{handle: handle},
		limits: batch.Limits{
			Size: cmp.Or(opts.Size, defaultBatchSize), InFlight: cmp.Or(opts.Concurrency, defaultBatchConcurrency), Linger: batchLinger,
		},
	}
	b.retrySize.Store(int64(b.limits.Size))
	b.aloneCalls = make(semaphore.Semaphore, max(1, b.limits.InFlight-1))
	b.fresh.queue = batch.NewQueue(b.limits, func(members []*member[D]) { b.run(&b.fresh, members) })
	b.retries.queue = batch.NewRetryQueue(b.limits, func() int { return int(b.retrySize.Load()) }, (*member[D]).runsAlone, b.runRetries)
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
	fresh, retries lane[D]
	retrySize      atomic.Int64        // the most messages in the next batch of retries
	retryFailures  atomic.Int64        // batches of retries that have failed in a row
	aloneCalls     semaphore.Semaphore // retries that run alone may hang, so they leave a call to the other retries
	workersChecked atomic.Bool
}

// lane has Concurrency calls of its own. So messages whose dependency is down, however many pile up,
// neither fail the batches of new messages nor make them wait.
type lane[D Delivery] struct {
	queue    *batch.Queue[*member[D]]
	failures atomic.Int64 // batches that have failed with a Transient error, and that no success has made up for
}

// run calls the handler, and reports whether a message has succeeded, or else one has met an outage.
//
// In an outage calls fail quickly, and without a pause they would follow each other too fast to fill.
// Retries that fail while new messages succeed are no outage, and a pause would keep their workers.
func (b *batcher[D]) run(l *lane[D], members []*member[D]) (succeeded, down bool) {
	switch results := b.calls.run(members); {
	case slices.ContainsFunc(results, isSuccess):
		if l == &b.fresh {
			l.failures.Store(max(0, min(l.failures.Load(), outageFailures+1)-failuresPerSuccess))
		}
		b.retries.failures.Store(0)
		return true, false
	case slices.ContainsFunc(results, IsTransient):
		own := l.failures.Add(1)
		fresh := b.fresh.failures.Load()
		if n := max(own, fresh); n > 1 && fresh > 0 {
			l.queue.Pause(backoff.Exponential(int(n), firstBatchPause, maxBatchPause))
		}
		return false, true
	}
	return false, false
}

// runRetries adapts the size of their batches. Among messages that are down, each retry soon runs alone,
// so that a healthy one gets through. After an outage the batches are full again within a few calls.
func (b *batcher[D]) runRetries(members []*member[D]) {
	n, wasAlone := int64(len(members)), members[0].runsAlone()
	switch succeeded, down := b.run(&b.retries, members); {
	case wasAlone:
	case succeeded:
		b.retryFailures.Store(0)
		b.retrySize.Store(min(max(b.retrySize.Load(), 2*n), int64(b.limits.Size)))
	case down && b.retryFailures.Add(1) > b.toleratedFailures():
		b.retrySize.Store(max(1, n/2))
	}
}

func (b *batcher[D]) toleratedFailures() int64 {
	if b.fresh.failures.Load() > 0 {
		return outageFailures
	}
	return chanceFailures
}

// isSuccess is false for a duplicate, which says nothing about the handler's dependencies.
func isSuccess(result error) bool {
	outcome := outcomeOf(result)
	return outcome == Postpone || outcome == Ack && !isDuplicate(result)
}

// receive returns only when no call has the message, since that frees its claim and its group.
func (b *batcher[D]) receive(ctx context.Context, d D) error {
	b.checkWorkers(ctx)
	m := &member[D]{ctx: ctx, d: d, arrived: time.Now(), result: make(chan error, 1)}
	m.batching, _ = ctx.Value(retryKey{}).(batching)
	if m.runsAlone() {
		if !b.aloneCalls.Acquire(ctx) {
			return errNoCall
		}
		defer b.aloneCalls.Release()
	}
	queue := b.fresh.queue
	if m.batching != asNew {
		queue = b.retries.queue
	}
	withdraw := queue.Add(m)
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
	retryKey    struct{} // has a batching if the message has failed before
	settingsKey struct{} // has a consumeSettings under Consume
)

type consumeSettings struct {
	workers int
	logger  *slog.Logger
}

// batching says how the retry of a message is to run. The Receiver keeps it from one run to the next.
// A run that has only waited changes nothing.
type batching uint8

const (
	asNew batching = iota
	withRetries
	alone // so that a message that hangs doesn't fail one batch after another
)

// batchingOf returns what a Batch has planned with a Transient result, or nil. After other failures
// the retry runs alone.
func batchingOf(err error) *batching {
	var transient *transientError
	for errors.As(err, &transient) && transient.batching == nil {
		err = transient.error
	}
	if transient == nil {
		return nil
	}
	return transient.batching
}

func consumeOf(ctx context.Context) consumeSettings {
	settings, _ := ctx.Value(settingsKey{}).(consumeSettings)
	return settings
}

// member is one run of a message under a [Batch].
type member[D Delivery] struct {
	ctx      context.Context
	d        D
	arrived  time.Time
	batching batching // of this run; after a call, of the next
	called   bool
	result   chan error // gets one value
}

func (m *member[D]) runsAlone() bool { return m.batching == alone }

func (m *member[D]) finish(err error) {
	if m.called && IsTransient(err) {
		next := m.batching
		err = &transientError{err, &next}
	}
	m.result <- err
}

// obstacle returns the message's result if it can't be part of a call that begins now, or else nil.
func (m *member[D]) obstacle() error {
	switch {
	case m.d.Settled() != Unsettled:
		return errors.New("idem: the delivery was settled while it waited for its batch")
	case m.d.Lost():
		return Transient(errLost)
	case hasEnded(m.ctx):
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

// run gives each member its result as soon as that is known. It returns the results of all its calls.
func (c *batchCalls[D]) run(members []*member[D]) []error {
	members = callable(members)
	if len(members) == 0 {
		return nil
	}
	ended, err := c.call(members)
	results, split := resultsOf(err, len(members), ended)
	next := withRetries
	if split || errors.Is(ended, context.DeadlineExceeded) || errors.Is(cmp.Or(results...), batch.ErrWrongLength) {
		next = alone
	}
	var again []*member[D]
	for i, m := range members {
		m.called, m.batching = true, next
		switch {
		case split && m.d.Settled() != Unsettled:
			m.result <- err
		case split, results[i] == batch.ErrAgain: //nolint:errorlint // it is never wrapped
			again = append(again, m)
		default:
			m.finish(results[i])
		}
	}
	if !split {
		return append(slices.Clip(results), c.run(again)...)
	}
	c.log(members[0].ctx, throttled(&c.splitLog, slog.LevelInfo), "idem: a batch failed, and is split", "messages", len(members), "error", err)
	return slices.Concat(c.run(again[:len(again)/2]), c.run(again[len(again)/2:]))
}

// callable returns the members that may be part of a call, and gives the others their results.
func callable[D Delivery](members []*member[D]) []*member[D] {
	rest := members[:0]
	for _, m := range members {
		if err := m.obstacle(); err != nil {
			m.finish(err)
		} else {
			rest = append(rest, m)
		}
	}
	return rest
}

// call returns the handler's error, and why its context had ended by then, if it had. The handler has
// a goroutine of its own, so that runtime.Goexit leaves no member without a result.
func (c *batchCalls[D]) call(members []*member[D]) (ended, err error) {
	deliveries, contexts := make([]D, len(members)), make([]context.Context, len(members))
	first := members[0].arrived
	for i, m := range members {
		deliveries[i], contexts[i] = m.d, m.ctx
		if m.arrived.Before(first) {
			first = m.arrived
		}
	}
	ctx := contexts[0]
	if len(members) > 1 {
		values := &firstValues{Context: ctx, all: contexts}
		defer c.warnOfMix(values)
		var cancel context.CancelFunc
		ctx, cancel = ctxjoin.EndingWith(values, contexts[1:]...)
		defer cancel()
	}
	ctx, cancel := overtime.Add(ctx, time.Since(first), func() bool {
		return slices.ContainsFunc(deliveries, D.Lost) || slices.ContainsFunc(contexts, overtime.IsOver)
	})
	defer cancel()
	ctx, inboxes := inboxrun.BeginBatch(ctx)
	returned := make(chan error)
	go func() {
		err := errAbandoned
		defer func() { returned <- err }()
		defer c.recover(ctx, &err)
		err = inspected(batch.Call[BatchErrors](deliveries, func(passed []D) error { return c.handle(ctx, passed) }))
	}()
	err = <-returned
	if hasEnded(ctx) {
		ended = cmp.Or(context.Cause(ctx), context.DeadlineExceeded)
	}
	warnOfFailuresAfterInboxes(inboxes, members, err)
	return ended, err
}

// warnOfFailuresAfterInboxes is for a batch's handler that calls an inbox for each message. An error
// of the whole call counts only if all messages have passed their inbox. Otherwise it is probably
// that of the message at which the handler's loop has stopped.
func warnOfFailuresAfterInboxes[D Delivery](inboxes *inboxrun.Run, members []*member[D], err error) {
	passes := inboxes.Passes()
	if err == nil || len(passes) == 0 {
		return
	}
	results, isEach := err.(BatchErrors) //nolint:errorlint // as in resultsOf
	if !isEach || len(results) != len(members) {
		if len(passes) < len(members) {
			return
		}
		results = slices.Repeat(BatchErrors{err}, len(members))
	}
	for i, m := range members {
		run := inboxrun.From(m.ctx)
		if run == nil || outcomeOf(results[i]) == Ack {
			continue
		}
		for _, pass := range passes {
			if pass.Message == run.Message {
				inboxes.WarnOfFailure(pass, results[i])
			}
		}
	}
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
// only a split can tell. A call is excused if its context ended for no fault of one known message.
//
//	err                              one message         several messages    excused
//	nil or Transient                 err                 err for each        the same
//	BatchErrors                      its entry           an entry for each   failures become Transient
//	BatchErrors of the wrong length  uses an attempt     Transient for each  the same
//	any other error or outcome       err                 a split             failures become Transient
func resultsOf(err error, n int, ended error) (results []error, split bool) {
	each, isEach := err.(BatchErrors) //nolint:errorlint // a wrapper may add a failure of the whole batch
	// A call of several messages that has timed out blames none of them, since any may have been the slow
	// one. A call whose overtime was cut short blames no message either, since it had less than its Timeout.
	excused := ended != nil && n > 1 || errors.Is(ended, overtime.ErrCut)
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
	case err == nil, IsTransient(err) && outcomeOf(err) == Unsettled:
	case excused && n > 1:
		err = excuse(err)
	case excused:
		return excuseFailures([]error{err}), false
	case n > 1:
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
	_, internal := value.(context.Context)
	if internal = internal || key == (overtime.LimitKey{}); value != nil && !internal && reflect.ValueOf(key).Comparable() {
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
