package idem

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/batch"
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
// the slice of messages.
type BatchErrors []error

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
