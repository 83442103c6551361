package idemstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore/internal/inboxmessage"
	"github.com/idem-go/idem/idemstore/internal/sqlerr"
	"github.com/idem-go/idem/internal/batch"
)

// BatchInbox is [Inbox] for batches, which it gathers and splits as [idem.Batch] does. It runs handle
// in one transaction with the claims of all messages of a batch. The runner must be a [BatchRunner],
// as those of pgstore and sqlstore are.
//
// handle gets only the new messages, and never none. The transaction is committed if all of them
// succeed. If some fail by [idem.BatchErrors], all are rolled back, and the others run again at once.
// If several have the same error, wrapped or not, the batch is split instead.
// A batch waits for a transaction that is handling a duplicate of one of its messages, so set
// [idem.Receiver.Timeout].
//
// Claims, window, options and the retries that use no attempt are those of Inbox, so a service can
// switch between the two. Fingerprints aren't supported.
//
// The context of handle has the values of one of the batch's messages, so take no tenant from it:
// make a BatchInbox for each tenant. [IDFrom] is empty.
//
// Wrap the database's errors with %w. A pgx.Batch repeats one statement's error for the later
// statements, and BatchInbox has to recognize these errors as the same.
//
// With InTx of sqlstore on MySQL or SQLite, return at the first failed statement. After a deadlock,
// each later statement commits alone, and its message then runs again.
//
// A batch also waits for the transaction of a crashed host. On MySQL, set wait_timeout to end such
// transactions, and set innodb_lock_wait_timeout below [idem.Receiver.Timeout]. Until that lock
// timeout, a batch that has given up keeps a server connection and blocks its other messages.
func BatchInbox[D idem.Delivery](runner Runner, consumer string, handle func(context.Context, []D) error,
	batch idem.BatchOptions, opts ...InboxOption,
) func(context.Context, D) error {
	in := newInbox(runner, consumer, new(inboxState), opts)
	if err := cmp.Or(in.validate(handle != nil), in.validateForBatch()); err != nil {
		return refuse[D](err)
	}
	batchRunner, ok := runner.(BatchRunner)
	if !ok {
		return refuse[D](fmt.Errorf("%w: the runner of inbox %q is a %T, but must be a BatchRunner, such as InTx of pgstore or sqlstore",
			idem.ErrInvalidOption, consumer, runner))
	}
	return noted(consumer, idem.Batch(func(ctx context.Context, deliveries []D) error {
		tx := &batchTx[D]{inbox: in, handle: handle, deliveries: deliveries}
		return tx.run(ctx, batchRunner)
	}, batch))
}

// errNothingNew ends a transaction of duplicates, which has nothing to commit.
var errNothingNew = errors.New("idemstore: all messages of the batch were handled before")

// batchTx is the transaction of one batch.
type batchTx[D idem.Delivery] struct {
	*inbox
	handle     func(context.Context, []D) error
	deliveries []D
	ids        []idem.Identity

	// These are of the work's last run, since a Runner may repeat it.
	handler handlerRun
	fresh   []freshMessage
}

// freshMessage is one that was passed to the handler.
type freshMessage struct {
	position int
	result   handlerResult // zero if the handler has failed for the batch as a whole
}

func (m freshMessage) failed() bool { return m.result.outcome != idem.Ack && m.result.err != nil }

// shareACause reports whether one error would cost several messages an attempt, or reject them. It
// may be the fault of just one: a pgx.Batch returns a statement's error for all later ones too.
func shareACause(messages []freshMessage) bool {
	seen := make(map[error]bool)
	for _, m := range messages {
		blames := m.result.outcome == idem.Reject || m.result.outcome == idem.Unsettled && !idem.IsTransient(m.result.err)
		if !m.failed() || !blames {
			continue
		}
		causes := causesOf(m.result.err)
		if slices.ContainsFunc(causes, func(cause error) bool { return seen[cause] }) {
			return true
		}
		for _, cause := range causes {
			seen[cause] = true
		}
	}
	return false
}

// causesOf returns the leaves of an error's tree that can be compared.
func causesOf(err error) (causes []error) {
	var wrapped []error
	switch err := err.(type) { //nolint:errorlint // this walks the tree
	case interface{ Unwrap() error }:
		wrapped = []error{err.Unwrap()}
	case interface{ Unwrap() []error }:
		wrapped = err.Unwrap()
	}
	isLeaf := true
	for _, inner := range wrapped {
		if inner != nil {
			causes, isLeaf = append(causes, causesOf(inner)...), false
		}
	}
	if isLeaf && reflect.ValueOf(err).Comparable() {
		return []error{err}
	}
	return causes
}

// run returns the result of the batch for [idem.Batch].
func (t *batchTx[D]) run(ctx context.Context, runner BatchRunner) error {
	if failures := t.identifyAll(ctx); failures != nil {
		return failures
	}
	if len(t.deliveries) == 1 { // the timeout of a larger batch uses no attempt
		t.handler.clock = startClock(ctx)
	}
	err := runner.RunBatch(t.runContext(ctx, idem.Identity{}), t.consumer, t.ids, t.options.window, func(workCtx context.Context, first []bool) error {
		return t.work(ctx, inboxmessage.Without(workCtx), first)
	})
	switch {
	case err == nil, errors.Is(err, errNothingNew):
		return t.committed()
	case !t.handler.called:
		return idem.Transient(err)
	}
	for _, m := range t.fresh {
		t.warnOfDamage(ctx, t.deliveries[m.position], t.ids[m.position], m.result.outcome, err)
	}
	if slices.ContainsFunc(t.fresh, freshMessage.failed) && !shareACause(t.fresh) {
		return t.failedByMessage(ctx, err)
	}
	return t.failedAsAWhole(ctx, err)
}

// identifyAll returns nil if each message has its identity. Otherwise the good ones run again.
func (t *batchTx[D]) identifyAll(ctx context.Context) (failures idem.BatchErrors) {
	t.ids = make([]idem.Identity, len(t.deliveries))
	for i, d := range t.deliveries {
		var err error
		if t.ids[i], err = t.identify(ctx, d); err == nil {
			continue
		}
		if failures == nil {
			failures = t.allWith(batch.ErrAgain)
		}
		failures[i] = err
	}
	return failures
}

// work calls the handler with the new messages, and returns nil if the transaction is to commit.
func (t *batchTx[D]) work(ctx, workCtx context.Context, first []bool) error {
	t.handler, t.fresh = handlerRun{clock: t.handler.clock}, make([]freshMessage, 0, len(first))
	deliveries := make([]D, 0, len(first))
	for i, d := range t.deliveries {
		if first[i] {
			t.fresh, deliveries = append(t.fresh, freshMessage{position: i}), append(deliveries, d)
		}
	}
	if len(deliveries) == 0 {
		return errNothingNew
	}
	err := t.handler.call(ctx, withoutID(workCtx), func(ctx context.Context) error {
		return batch.Call[idem.BatchErrors](deliveries, func(passed []D) error { return t.handle(ctx, passed) })
	})
	return t.recordResults(err)
}

// recordResults gives each new message its part of the handler's error, and returns the failures.
func (t *batchTx[D]) recordResults(err error) error {
	n := len(t.fresh)
	each, isEach := err.(idem.BatchErrors) //nolint:errorlint // as in idem.Batch
	switch {
	case isEach && len(each) != n && n > 1:
		return idem.Transient(batch.WrongLength(len(each), n))
	case isEach && len(each) != n:
		return batch.WrongLength(len(each), n)
	case !isEach && err != nil && n > 1:
		return err
	case !isEach:
		each = slices.Repeat([]error{err}, n)
	}
	var failures []error
	for i := range t.fresh {
		m := &t.fresh[i]
		if m.result = t.handler.resultFor(t.deliveries[m.position], each[i]); m.failed() {
			failures = append(failures, m.result.err)
		}
	}
	return errors.Join(failures...)
}

func (t *batchTx[D]) committed() error {
	results := t.allWith(idem.ErrDuplicate)
	for _, m := range t.fresh {
		results[m.position] = m.result.err
	}
	if len(t.fresh) > 0 {
		t.retries.noteSuccess(t.consumer)
	}
	if !t.retries.isEmpty() {
		for i, d := range t.deliveries {
			t.retries.forget(d, MessageID(t.consumer, t.ids[i]))
		}
	}
	return results
}

// failedAsAWhole has the batch split, unless the failure is of one new message or of none.
func (t *batchTx[D]) failedAsAWhole(ctx context.Context, err error) error {
	results := t.allWith(batch.ErrAgain)
	for _, m := range t.fresh {
		results[m.position] = t.classify(ctx, m, err)
		if len(t.fresh) > 1 && (!idem.IsTransient(results[m.position]) || outcomeOf(err) != idem.Unsettled) {
			return err
		}
	}
	return results
}

// failedByMessage lets the other messages run again. err is the Runner's, which tells of a lost
// connection or a conflict.
func (t *batchTx[D]) failedByMessage(ctx context.Context, err error) error {
	results, blamed := t.allWith(batch.ErrAgain), false
	for _, m := range t.fresh {
		result := m.result.err
		switch {
		case !m.failed(), len(t.fresh) > 1 && sqlerr.IsAborted(result): // by another message's statement
			continue
		case m.result.asksForRollback():
		case len(t.fresh) == 1:
			result = t.classify(ctx, m, err)
		case idem.IsTransient(t.classify(ctx, m, err)): // its next runs will tell
			result = idem.Transient(result)
		}
		results[m.position], blamed = result, true
	}
	if !blamed {
		return err
	}
	return results
}

func (t *batchTx[D]) classify(ctx context.Context, m freshMessage, err error) error {
	return t.inbox.classify(ctx, t.deliveries[m.position], t.ids[m.position], t.handler, err)
}

func (t *batchTx[D]) allWith(result error) idem.BatchErrors {
	return slices.Repeat(idem.BatchErrors{result}, len(t.deliveries))
}
