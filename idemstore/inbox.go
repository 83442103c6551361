package idemstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore/internal/inboxmessage"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/inboxrun"
	"github.com/idem-go/idem/internal/logging"
	"github.com/idem-go/idem/internal/missingid"
)

// ErrUnavailable is wrapped by the error of a [Runner] whose connection was lost, or turned out to
// be read-only, while the work was running. The work was rolled back. [Once] also wraps it if the
// claim can't be written.
var ErrUnavailable = errors.New("idemstore: the database can't be reached")

// MessageID returns the ID of a message's claim under [Inbox], and under First of pgstore and
// sqlstore. Pass it to Lookup or Forget of the [Store]. With another [ClaimLayout] than the default, call
// them with the [OrderedMessageID] too. A message without an id has the zero ID.
func MessageID(consumer string, id idem.Identity) ID {
	if id.ID == "" {
		return ID{}
	}
	return NewID("message", consumer, id.ID, id.Destination)
}

// Inbox makes an idempotent consumer of handle. It returns the Handle of an [idem.Receiver],
// which runs handle in one transaction with the message's claim. The runner is InTx of pgstore,
// sqlstore, mongostore or dynamostore, or sqlstore's InSQLTx. handle finds the transaction in its context,
// with pgstore.DB for example.
//
// Do all writes through that transaction. A write through the pool, or a call to another service, isn't
// rolled back, and repeats with each retry.
//
// The transaction is committed if handle returns nil or the outcome [idem.Ack]. Any other error
// or outcome rolls it back, and so do a panic and a call of the delivery's Requeue or Reject.
// Don't call Ack in handle: if the commit then fails, the message is lost. With sqlstore and
// mongostore, a handler that outlasts its context is rolled back, whatever it returns.
//
// The consumer's name is part of each claim, so keep it. Claims and window are those of the
// store's First: a service can switch between the two.
//
// # Duplicates
//
// A duplicate doesn't run, and is reported as skipped; [WithInboxFingerprint] tells it from another
// message with that id. A message without an id runs each time, and the first one is logged. So is the
// first whose id stands for a missing value, such as the nil UUID.
//
// The result for a duplicate is [idem.ErrDuplicate], which acks the whole message. So make the inbox the
// last step of a handler, and use [Do] for one that has several. The Receiver warns of a second inbox,
// and of an error after the commit.
//
// # Retries that use no attempt
//
// These failures are retried without using up MaxAttempts:
//
//   - The message is running elsewhere, or its claim can't be written.
//   - Enqueue lacks its table or a privilege, or the database has become read-only.
//   - The connection is lost, in up to two runs of a message.
//   - A serialization failure, a deadlock, a lock timeout, a timeout of Enqueue, or the database's full
//     or broken disk ends the run, in up to 100 runs of a message.
//
// The last two use an attempt if the handler has outlasted its context. Each process keeps their counts
// for an hour. Wrap the database's errors with %w, since a conflict or a full disk is recognized only by its error.
// A sort that fills the disk with temporary files uses an attempt, if the database's error tells it apart;
// SQLite's doesn't.
//
// # Timeouts after a wait for a connection
//
// Give the pool a connection for each worker, and a few more. SQLite has one connection for writes, so use
// one worker there. The wait for a connection counts towards [idem.Receiver.Timeout], so with too few
// connections a good message can time out, and messages that hang can make the consumer fall behind.
//
// If more than half of Timeout has passed before handle is called, and handle then times out, the inbox
// logs a warning, and doesn't count each such failure towards MaxAttempts. It counts the first. It counts
// another whenever their times in handle add up to about one Timeout. For example, with a Timeout of 10
// seconds, a message that waits just over 8 seconds each time uses one attempt in five runs. Any work
// outside the transaction is repeated in each run.
//
// In three cases, every timeout uses an attempt:
//
//   - The message has already had 15 timeouts that used no attempt. So with a MaxAttempts of 10, handle
//     times out at most 25 times in one process.
//   - The message has shown that it hangs. It timed out, another message then succeeded, and the first
//     message timed out again although handle had at least half of Timeout.
//   - The Runner is a [ClaimFirst], whose work can't be rolled back.
//
// A dead letter that is redriven starts with new counts.
//
// # Writes outside the transaction
//
// The store logs a warning if a handler never uses its transaction, or uses it only through an Enqueuer,
// since such a handler probably writes through the pool. With pgstore, also set pgstore.Tracer on the
// pool. It finds a write through the pool even if the handler's other writes use the transaction.
//
// The store can't tell whether the transaction was used, and so logs no warning, in these cases:
//
//   - The Runner is sqlstore's InTx, where your own code holds the transaction.
//   - The handler calls another Runner in its transaction.
//   - The Runner has pgstore's option Ahead, which sends statements of yours together with the claim.
//
// # What one transaction changes
//
// All of handle runs in one transaction. So temporary tables that end with a transaction last until
// handle has returned, and PostgreSQL's now() is the time at which the transaction began. The
// writes of a savepoint are visible to all of handle until that savepoint is rolled back.
func Inbox[D idem.Delivery](runner Runner, consumer string, handle func(context.Context, D) error, opts ...InboxOption) func(context.Context, D) error {
	in := newInbox(runner, consumer, new(inboxState), opts)
	if err := cmp.Or(in.validate(handle != nil), in.validateForInbox(reflect.TypeFor[D]())); err != nil {
		return refuse[D](err)
	}
	return noted(consumer, func(ctx context.Context, d D) error {
		var fingerprint Fingerprint
		if f := in.options.fingerprinter; f != nil {
			fingerprint = f.of(d)
		}
		return in.receive(ctx, d, fingerprint, func(ctx context.Context) error { return handle(ctx, d) })
	})
}

// refuse returns the Handle of a wrong set-up, which must not send good messages to the dead letters.
func refuse[D idem.Delivery](err error) func(context.Context, D) error {
	return func(context.Context, D) error { return idem.Transient(err) }
}

// inbox is what [Inbox], [BatchInbox] and [Do] share.
type inbox struct {
	runner   Runner
	consumer string
	options  inboxOptions
	*inboxState
}

// inboxState is what an inbox remembers from one message to the next.
type inboxState struct {
	retries      freeRetries
	missingIDs   missingid.Warnings
	unitLogged   atomic.Bool
	fingerprints fingerprintLog
	setUpLog     backoff.Throttle
	lateLog      backoff.Throttle
}

func newInbox(runner Runner, consumer string, state *inboxState, opts []InboxOption) *inbox {
	in := &inbox{runner: runner, consumer: consumer, inboxState: state}
	in.options.window = defaultInboxWindow
	if r, ok := runner.(windowed); ok {
		in.options.window, in.options.windowSource = r.Window(), fromRunner
	}
	for _, opt := range opts {
		opt(&in.options)
	}
	// A store warns of its own window.
	if o := &in.options; o.windowSource == fromOption && logging.LacksUnit(o.window, logging.LeastWindow) && !in.unitLogged.Swap(true) {
		logging.WarnOfUnit(context.Background(), o.logger, "idemstore.WithInboxWindow", o.window, logging.LeastWindow)
	}
	return in
}

// runContext tells the store what the Runner's arguments leave out.
func (in *inbox) runContext(ctx context.Context, id idem.Identity) context.Context {
	return inboxmessage.With(ctx, inboxmessage.Message{Consumer: in.consumer, Identity: id, WindowIsDefault: in.options.windowSource == fromDefault})
}

func (in *inbox) identify(ctx context.Context, d idem.Delivery) (idem.Identity, error) {
	id, err := d.Identity()
	if err != nil {
		return id, err
	}
	if text := in.missingIDs.Due(ctx, id.ID); text != "" {
		in.log(ctx, slog.LevelWarn, id, text)
	}
	return id, nil
}

// receive runs handle under the message's claim. Its result decides whether the message is acked.
func (in *inbox) receive(ctx context.Context, d idem.Delivery, fingerprint Fingerprint, handle func(context.Context) error) error {
	id, err := in.identify(ctx, d)
	if err != nil {
		return err
	}
	if fingerprint.lacksVersion() { // in an earlier release, it would mismatch each claim without a fingerprint
		if !in.fingerprints.noVersion.Swap(true) {
			in.log(ctx, slog.LevelWarn, id, "a fingerprint has the version 0, so it counts as none", "hint", noVersionHint)
		}
		fingerprint = Fingerprint{}
	}
	if fingerprint != (Fingerprint{}) {
		inboxrun.From(ctx).NoteFingerprint(inboxrun.Message(id), in.consumer)
	}
	claim := Claim{ID: MessageID(in.consumer, id), Fingerprint: fingerprint}
	run := handlerRun{clock: startClock(ctx)} // the last, since a Runner may repeat the work
	var result handlerResult
	duplicate, err := in.runner.Run(in.runContext(ctx, id), claim, in.options.window, func(workCtx context.Context) ([]byte, error) {
		err := run.call(ctx, inboxmessage.Without(workCtx), handle)
		result = run.resultFor(d, err)
		if result.outcome == idem.Ack {
			return nil, nil // a message that will be acked must commit, even if the handler returned an error with that outcome
		}
		return nil, result.err
	})
	if err != nil {
		return in.resolveFailure(ctx, d, id, run, result, err)
	}

	// The work has committed, now or in an earlier delivery, so both results below ack the message.
	in.retries.forget(d, claim.ID)
	if duplicate == nil {
		in.retries.noteSuccess(in.consumer)
		return result.err
	}
	if attrs := in.fingerprints.firstOtherVersion(duplicate.Fingerprint, fingerprint); attrs != nil {
		in.log(ctx, slog.LevelWarn, id, "a known id has a fingerprint of another version, so it is skipped without a comparison", attrs...)
	}
	return idem.ErrDuplicate
}

// resolveFailure returns the result of a message for which the Runner has returned err.
func (in *inbox) resolveFailure(ctx context.Context, d idem.Delivery, id idem.Identity, run handlerRun, result handlerResult, err error) error {
	// The handler's own ErrMismatch is about another claim, and is an ordinary failure.
	idIsReused := errors.Is(err, ErrMismatch) && !errors.Is(result.err, ErrMismatch)
	if idIsReused {
		// An ack would lose this message, and no retry can change its id.
		return idem.WithOutcome(fmt.Errorf("the id %q was used before by a different message: %w", logging.ShortID(id.ID), err), idem.Reject)
	}
	doneWithoutClaim := result.outcome == idem.Ack && errors.Is(err, ErrLost)
	if doneWithoutClaim {
		// The work can't be rolled back, so the message is acked. A retry would only repeat it.
		in.log(ctx, slog.LevelWarn, id, "a handler outlasted its claim, so the message may have run elsewhere too")
		return result.err
	}

	setUpIsWrong := !run.called && errors.Is(err, idem.ErrInvalidOption)
	if setUpIsWrong && in.setUpLog.Allow(warnInterval) {
		// The error becomes transient, which the Receiver logs only at Info, but no retry will mend it.
		in.log(ctx, slog.LevelError, id, "a message can't run, since the inbox is set up or called wrongly", "error", err)
	}
	in.warnOfDamage(ctx, d, id, result.outcome, err)
	if result.asksForRollback() {
		return result.err // the handler has chosen to reject, requeue or postpone the message
	}
	return in.classify(ctx, d, id, run, err)
}

// classify returns the error of a failed run, as [idem.Transient] if it is to use no attempt.
func (in *inbox) classify(ctx context.Context, d idem.Delivery, id idem.Identity, run handlerRun, err error) error {
	if run.clock.timedOut() && run.clock.isLate() && in.lateLog.Allow(warnInterval) {
		in.log(ctx, slog.LevelWarn, id, "a message timed out after it had waited for its transaction for most of its time",
			"waited", run.clock.waited().Round(time.Millisecond), "timeout", run.clock.timeout().Round(time.Millisecond),
			"hint", "give the pool a connection for each worker, or on SQLite use one worker; give endpoints a store of their own, with WithMaxTransactions")
	}
	return in.retries.classify(ctx, in.consumer, d, MessageID(in.consumer, id), run, err)
}

// warnOfDamage logs what the rollback of a failed transaction could not undo.
func (in *inbox) warnOfDamage(ctx context.Context, d idem.Delivery, id idem.Identity, outcome idem.Outcome, err error) {
	switch {
	case errors.Is(err, ErrKept):
		in.log(ctx, slog.LevelError, id, "a handler failed after work that can't be rolled back and won't run again", "error", err)
	case d.Settled() == idem.Ack && outcome != idem.Postpone:
		in.log(ctx, slog.LevelError, id, "a handler acked its message, and then its transaction failed: the message may be lost", "error", err)
	}
}

func (in *inbox) log(ctx context.Context, level slog.Level, id idem.Identity, text string, attrs ...any) {
	attrs = append(attrs, "consumer", in.consumer, "queue", id.Destination, "id", id.ID)
	logging.Log(ctx, in.options.logger, level, "idemstore: "+text, attrs...)
}
