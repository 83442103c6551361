package idemtest

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/ctxvalue"
	"github.com/idem-go/idem/internal/outcome"
)

// handlerTimeout ends a handler that waits for a lock or a connection of its own transaction.
const handlerTimeout = 30 * time.Second

var errCommitFailed = errors.New("idemtest: the commit has failed, as planned")

// NewDelivery returns the delivery of a message with that id, for a handler that takes an
// [idem.Delivery] or an [idem.AutoAck]. For a handler that takes an adapter's Delivery, call the
// NewDelivery of that adapter, which needs no broker either.
func NewDelivery[M any](id string, msg M) *idem.AutoAck[M] {
	return idem.NewAutoAck(msg, func(M) idem.Identity { return idem.IDAt(id, "idemtest") })
}

// TestHandler checks that a handler for [idemstore.Inbox] writes only in its transaction. It
// delivers d three times: the first commit fails, the redelivery succeeds, and the third is a
// duplicate. A write outside the transaction survives the failed commit, and so changes the
// count. TestHandler also reports a handler that acks before the commit. If the pool has pgstore's
// Tracer, it names the line of each write outside the transaction, even if the count misses that write.
//
// The runner is a [DB], or InTx of pgstore or sqlstore on a migrated test database. Pass the
// handler itself, not the result of Inbox, and a message that has an id and succeeds. The function
// count returns a number that each of the handler's writes changes: a count of rows for an INSERT,
// and a sum of the column for an UPDATE. It must see only committed rows, and nothing else may change
// them meanwhile. To check a batch's handler, pass a function that calls it with a batch of one.
//
// Each call uses a new consumer name, so the same message can be checked again on one database.
//
// If the handler makes several writes, add up their numbers so that they can't cancel out, or call
// TestHandler for each write.
func TestHandler[D idem.Delivery](t testing.TB, runner idemstore.Runner, handle func(context.Context, D) error, d D, count func() int) {
	t.Helper()
	if runner == nil || handle == nil || count == nil {
		t.Fatalf("TestHandler needs a runner, a handler and a count, but one of them is nil")
	}
	if id, err := d.Identity(); id.ID == "" || err != nil {
		t.Fatalf("the delivery needs an id, by which its duplicate is found, but Identity returned %+v, %v", id, err)
	}
	consumer := "idemtest-" + rand.Text()
	handleOne := func(ctx context.Context, d D) error { return failureOf(handle(ctx, d)) }
	var outside outsideWrites
	defer outside.report(t)
	traced := context.WithValue(t.Context(), ctxvalue.OutsideWriteKey{}, outside.add)
	deliver := func(runner idemstore.Runner) error {
		ctx, cancel := context.WithTimeout(traced, handlerTimeout)
		defer cancel()
		quiet := idemstore.WithInboxLogger(slog.New(slog.DiscardHandler))
		return idemstore.Inbox(runner, consumer, handleOne, idemstore.WithInboxWindow(time.Hour), quiet)(ctx, d)
	}
	before := count()

	if err := deliver(failingCommit{runner}); !errors.Is(err, errCommitFailed) {
		t.Fatalf("the first delivery failed before its commit: %v\n"+
			"If that is a timeout or a locked database, a write outside the transaction may have waited for the transaction.", err)
	}
	if d.Settled() != idem.Unsettled {
		t.Fatalf("the handler acked its message before the commit, so a failed commit loses the message; return nil instead")
	}
	kept := count() - before
	if kept != 0 {
		t.Errorf("the handler writes outside its transaction: the count changed by %d although the commit failed. "+
			"Write through the transaction in the handler's context, not through the pool", kept)
	}

	if err := deliver(runner); err != nil {
		t.Fatalf("the redelivery after the failed commit returned %v; want nil", err)
	}
	handled := count() - before
	switch {
	case kept != 0:
		t.Errorf("after the redelivery, one message has changed the count by %d", handled)
	case handled == 0:
		t.Errorf("the message was handled, but the count is still %d; it must count what the handler writes", before)
	}

	if err := deliver(runner); !outcome.IsDuplicate[idem.Outcome](err) {
		t.Errorf("the duplicate returned %v; want it to be skipped", err)
	}
	if more := count() - before - handled; more != 0 {
		t.Errorf("the duplicate changed the count by %d; want 0", more)
	}
}

// outsideWrites has the lines that pgstore's tracer has found.
type outsideWrites struct {
	mu    sync.Mutex
	lines []string
}

func (w *outsideWrites) add(line string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !slices.Contains(w.lines, line) {
		w.lines = append(w.lines, line)
	}
}

func (w *outsideWrites) report(t testing.TB) {
	t.Helper()
	w.mu.Lock()
	lines := w.lines
	w.mu.Unlock()
	for _, line := range lines {
		t.Errorf("the handler writes outside its transaction at %s", line)
	}
}

// failureOf returns nil for each result by which a handler reports the success of one message.
func failureOf(err error) error {
	if each, ok := err.(idem.BatchErrors); ok && len(each) == 1 { //nolint:errorlint // wrapped ones fail their batch
		err = each[0]
	}
	if outcome.Of[idem.Outcome](err) == idem.Ack {
		return nil
	}
	return err
}

// failingCommit rolls back work that has succeeded, which is all that a failed commit leaves.
type failingCommit struct{ idemstore.Runner }

// Window keeps a store from warning that this wrapper hides its window. No claim is committed anyway.
func (failingCommit) Window() time.Duration { return time.Hour }

func (r failingCommit) Run(ctx context.Context, c idemstore.Claim, keep time.Duration, do work) (*idemstore.Record, error) {
	return r.Runner.Run(ctx, c, keep, func(ctx context.Context) ([]byte, error) {
		if _, err := do(ctx); err != nil {
			return nil, err
		}
		return nil, errCommitFailed
	})
}
