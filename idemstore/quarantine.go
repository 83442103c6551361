package idemstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/history"
	"github.com/idem-go/idem/internal/logging"
	"github.com/idem-go/idem/internal/overtime"
	"github.com/idem-go/idem/internal/semaphore"
)

// ErrQuarantined is wrapped by the error with which [Quarantine] rejects a message.
var ErrQuarantined = errors.New("idemstore: the message is quarantined: its process died twice while it ran alone")

// Quarantine ends the crash loop of a message that kills its process, as by running out of memory.
// It returns the Handle of an [idem.Receiver]. It goes outermost, around [Inbox] or a batch. The
// store has to outlive the process, and all replicas need the same store and consumer name.
//
// While handle runs, a redelivered message has a mark in the store. A message whose mark was left
// behind by a dead process is a suspect, and runs alone until it is acked or rejected. After two
// deaths alone it is rejected with [ErrQuarantined] and its marks are removed, so that a redrive
// runs. If it can't be rejected, it stays unsettled and doesn't run until its marks expire, after a day.
//
// A mark is evidence, not proof: a release that crashes on every message gets good messages
// rejected. So the queue needs a place for dead letters.
//
// A first delivery costs no call of the store, and a redelivery two. Where the delivery is no
// [idem.RedeliveryReporter], as on Kafka, every message counts as redelivered. A message runs
// without a mark while the store is down, and if it has neither an id nor a redelivery key.
//
// Waiting for a suspect, or for a run in another process, uses up no attempt. The time waited is
// added to the deadline of [idem.Receiver.Timeout]. Suspects that fail without killing the process
// keep their marks, and get a fifth of the time for their retries. They get more while other suspects
// recover, since each recovery lets them run early.
//
// After a crash during a batch, all its redelivered messages are suspects, and each runs as a batch
// of one. A suspect that is rejected after MaxAttempts keeps its mark for a day.
//
// Quarantine makes up to 64 calls of the store at once, and takes a call that lasts over two
// seconds for an outage. So give the store a pool that the handlers don't use.
func Quarantine[D idem.Delivery](store Store, consumer string, handle func(context.Context, D) error, opts ...QuarantineOption) func(context.Context, D) error {
	q := &quarantine[D]{consumer: consumer, handle: handle}
	q.options = quarantineOptions{lease: defaultQuarantineLease, maxRun: defaultQuarantineMaxRun, lock: new(QuarantineLock)}
	for _, opt := range opts {
		opt(&q.options)
	}
	q.marks = markStore{store: store, lease: q.options.lease, calls: make(semaphore.Semaphore, maxMarkCalls), log: q.log}
	if err := q.validate(); err != nil {
		return refuse[D](err)
	}
	logging.WarnOfUnit(context.Background(), q.options.logger, "idemstore.WithQuarantineMaxRun", q.options.maxRun, logging.LeastTimeout)
	return q.receive
}

const (
	// fatalMarks are those of one death among other messages, and of two deaths alone.
	fatalMarks = 3
	// rejectTimeout equals the Receiver's limit for a call of the broker.
	rejectTimeout = 30 * time.Second
	// rejectionPause lets an adapter's ack or commit reach the broker before the next suspect can
	// kill the process. Otherwise the rejected message would come back without its marks.
	rejectionPause = time.Second
)

type quarantine[D idem.Delivery] struct {
	consumer        string
	handle          func(context.Context, D) error
	options         quarantineOptions
	marks           markStore
	nextRuns        history.History[idem.Identity, booking] // of the suspects that have failed alone
	missingIDLogged atomic.Bool
	suspectLog      backoff.Throttle
}

// candidate is a delivery during one call of the Handle.
type candidate[D idem.Delivery] struct {
	delivery  D
	arrived   time.Time
	id        idem.Identity // by which it is marked; empty if it gets no mark
	leftovers []Claim       // its marks from dead processes; with any, it is a suspect
}

func (m *candidate[D]) isSuspect() bool { return len(m.leftovers) > 0 }

func (q *quarantine[D]) receive(ctx context.Context, d D) error {
	m := &candidate[D]{delivery: d, arrived: time.Now(), id: q.markedID(ctx, d)}
	if next, found := q.nextRuns.Load(m.id); found {
		if wait := q.options.lock.timeUntil(next); wait > 0 { // it takes no worker meanwhile
			return idem.Transient(fmt.Errorf("idemstore: the message is a suspect of Quarantine, and runs alone again in %v", wait.Round(time.Second)))
		}
	}
	if marked, err := q.runUnlessMarked(ctx, m); !marked {
		return err
	}
	leftovers, err := q.marks.leftovers(ctx, q.markIDs(m))
	switch m.leftovers = leftovers; {
	case errors.Is(err, ErrRunning):
		return q.runningElsewhere()
	case err != nil: // the store is down
		m.id = idem.Identity{}
	case len(leftovers) == fatalMarks:
		return q.reject(ctx, m)
	}
	if marked, err := q.runUnlessMarked(ctx, m); !marked {
		return err
	}
	return q.runningElsewhere()
}

// markedID returns the empty Identity for a message that gets no mark.
func (q *quarantine[D]) markedID(ctx context.Context, d idem.Delivery) idem.Identity {
	if r, ok := d.(idem.RedeliveryReporter); ok && !r.Redelivered() {
		return idem.Identity{}
	}
	id, err := d.Identity()
	if err != nil { // the handler or the guard reports it
		id.ID = ""
	}
	if keyer, ok := d.(idem.RedeliveryKeyer); ok && id.ID == "" {
		id.ID = keyer.RedeliveryKey()
	}
	if id.ID == "" && !q.missingIDLogged.Swap(true) {
		q.log(ctx, slog.LevelWarn, "a message has no id, so Quarantine can't find out whether it kills the process; see docs/ids.md",
			"queue", id.Destination)
	}
	return id
}

func (q *quarantine[D]) markIDs(m *candidate[D]) []ID {
	ids := make([]ID, fatalMarks)
	for n := range ids {
		ids[n] = markID(q.consumer, m.id, n)
	}
	return ids
}

// runUnlessMarked waits for the message's turn, writes its next mark, and calls the handler. It
// reports whether that mark exists already: then the handler isn't called.
//
// The mark lasts only while the lock is held. So a message that merely waits isn't blamed for a
// death, and neither is one that has finished.
func (q *quarantine[D]) runUnlessMarked(ctx context.Context, m *candidate[D]) (marked bool, err error) {
	turn, err := q.awaitTurn(ctx, m)
	if err != nil {
		return false, err
	}
	defer turn.release()
	unmark, marked := q.marks.place(ctx, markID(q.consumer, m.id, len(m.leftovers)), q.options.maxRun)
	if marked {
		return true, nil
	}
	defer unmark()
	if err := mayBegin(ctx, m.delivery); err != nil {
		return false, err
	}

	overlong := time.AfterFunc(q.options.maxRun, func() {
		unmark()
		turn.release()
	})
	defer overlong.Stop()
	err = q.callHandler(ctx, m, unmark)
	switch {
	case !m.isSuspect():
	case isFinished(m.delivery, err):
		unmark()
		q.marks.remove(ctx, m.leftovers...)
		if _, hasFailed := q.nextRuns.Load(m.id); hasFailed {
			q.nextRuns.Forget(m.id)
			q.options.lock.noteRecovery()
		}
	default: // it keeps its marks, since a run that failed may not have reached the fatal code
		q.nextRuns.Save(m.id, turn.bookNext())
	}
	return false, err
}

func (q *quarantine[D]) callHandler(runCtx context.Context, m *candidate[D], unmark func()) error {
	if m.isSuspect() {
		q.logSuspect(runCtx, m)
	}
	ctx, cancel := overtime.Add(runCtx, time.Since(m.arrived), func() bool { return m.delivery.Lost() || overtime.IsOver(runCtx) })
	defer cancel()
	if m.id.ID != "" {
		// After Drain the process exits even if the handler goes on, and that is no death.
		defer afterCancel(ctx, unmark)()
	}
	err := q.handle(ctx, m.delivery)
	if overtime.WasCut(ctx) {
		return idem.Transient(err)
	}
	return err
}

// afterCancel is [context.AfterFunc], except that f isn't called at a deadline.
func afterCancel(ctx context.Context, f func()) (stop func() bool) {
	return context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.Canceled) {
			f()
		}
	})
}

// reject settles the delivery itself, since the marks have to stay until that has succeeded.
func (q *quarantine[D]) reject(ctx context.Context, m *candidate[D]) error {
	turn, err := q.awaitTurn(ctx, m)
	if err != nil {
		return err
	}
	var pause time.Duration
	defer func() { time.AfterFunc(pause, turn.release) }()
	if err := mayBegin(ctx, m.delivery); err != nil {
		return err
	}
	rejectCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rejectTimeout)
	defer cancel()
	if err := m.delivery.Reject(rejectCtx, ErrQuarantined); err != nil {
		q.log(ctx, slog.LevelError, "a message that kills the process can't be rejected, so it stays unsettled",
			"error", err, "queue", m.id.Destination, "id", m.id.ID)
		return idem.Transient(fmt.Errorf("%w, but it can't be rejected: %w", ErrQuarantined, err))
	}
	q.marks.remove(ctx, m.leftovers...)
	pause = rejectionPause
	return idem.WithOutcome(ErrQuarantined, idem.Reject)
}

// awaitTurn takes the lock, which a suspect shares with no other message.
func (q *quarantine[D]) awaitTurn(ctx context.Context, m *candidate[D]) (turn *lockTurn, err error) {
	lost := context.Background()
	if d, ok := idem.Delivery(m.delivery).(idem.WaitLimiter); ok {
		lost = d.WaitContext()
	}
	turn = q.options.lock.request(m.isSuspect())
	select {
	case <-turn.granted:
		return turn, nil
	case <-ctx.Done():
		err = context.Cause(ctx)
	case <-lost.Done():
		err = errDeliveryLost
	}
	turn.release()
	return nil, notBegun(err)
}

var errDeliveryLost = errors.New("the broker has taken the message back")

// mayBegin returns an error if the run was called off while it waited. The end of Timeout doesn't do
// that, since the handler gets the time back, and the next run might wait as long for its mark.
func mayBegin(ctx context.Context, d idem.Delivery) error {
	switch {
	case errors.Is(ctx.Err(), context.Canceled), ctx.Err() != nil && overtime.IsOver(ctx):
		return notBegun(context.Cause(ctx))
	case d.Lost():
		return notBegun(errDeliveryLost)
	}
	return nil
}

func notBegun(cause error) error {
	return idem.Transient(fmt.Errorf("idemstore: the handler wasn't called, since the message waited in Quarantine: %w", cause))
}

func (q *quarantine[D]) runningElsewhere() error {
	return idem.Transient(fmt.Errorf("%w, or its process has died within the last %v", ErrRunning, q.options.lease))
}

// isFinished reports whether the message leaves the queue after a run that returned err.
func isFinished(d idem.Delivery, err error) bool {
	outcome := resultOf(d, err).outcome
	return outcome == idem.Ack || outcome == idem.Reject || d.Settled() == idem.Ack
}

// logSuspect warns of each message that has died alone. One crash can make suspects of hundreds of
// others, so those share a warning.
func (q *quarantine[D]) logSuspect(ctx context.Context, m *candidate[D]) {
	level := slog.LevelDebug
	if len(m.leftovers) > 1 || q.suspectLog.Allow(warnInterval) {
		level = slog.LevelWarn
	}
	q.log(ctx, level, "a process died while this message ran, so it runs alone",
		"deaths", len(m.leftovers), "queue", m.id.Destination, "id", m.id.ID)
}

func (q *quarantine[D]) log(ctx context.Context, level slog.Level, text string, attrs ...any) {
	logging.Log(ctx, q.options.logger, level, "idemstore: "+text, append(attrs, "consumer", q.consumer)...)
}
