package inboxtest

import (
	"context"
	"errors"
	"testing"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
)

// do calls Do with a function that inserts a row, and then calls end. It names the result.
func (db Database) do(ctx context.Context, id string, end func(context.Context) error, opts ...idemstore.InboxOption) string {
	ran, err := idemstore.Do(ctx, db.Runner, consumer, idem.IDAt(id, queue), func(ctx context.Context) error {
		if err := db.Insert(ctx); err != nil {
			return err
		}
		return end(ctx)
	}, opts...)
	switch {
	case idem.IsTransient(err):
		return "transient"
	case errors.Is(err, idemstore.ErrMismatch):
		return "mismatch"
	case err != nil:
		return err.Error()
	case ran:
		return handled
	}
	return skipped
}

func (db Database) testDo(t *testing.T) {
	before, hooks := db.Rows(), 0
	for _, step := range []struct {
		err     error
		result  string
		effects int
	}{{errDeclined, "declined", 0}, {nil, handled, 1}, {nil, skipped, 1}} {
		equal(t, "result", db.do(t.Context(), t.Name(), func(ctx context.Context) error {
			db.AfterCommit(ctx, func(context.Context) { hooks++ })
			return errors.Join(db.Enqueuer.Enqueue(ctx, idemoutbox.Message{Topic: "billed"}), step.err)
		}), step.result)
		stats, err := db.Outbox.Stats(t.Context())
		equal(t, "Stats", err, nil)
		equal(t, "events", int(stats.Backlog), step.effects)
		equal(t, "rows", db.Rows()-before, step.effects)
		equal(t, "runs of AfterCommit", hooks, step.effects)
	}
}

// testClaimsOfDo checks that Do, Inbox and First share claims and fingerprints.
func (db Database) testClaimsOfDo(t *testing.T) {
	before := db.Rows()
	succeed := func(context.Context) error { return nil }
	of := func(cents string) idemstore.Fingerprint { return idemstore.NewFingerprint(1, []byte(cents)) }
	do := func(id, cents string) string {
		return db.do(t.Context(), id, succeed, idemstore.WithDoFingerprint(of(cents)))
	}
	receive := func(id, cents string) string {
		return Receive(idemstore.Inbox(db.Runner, consumer, returns(nil),
			idemstore.WithInboxFingerprint(func(*Delivery) idemstore.Fingerprint { return of(cents) })), id, nil)
	}
	equal(t, "Do", do("with", "5"), handled)
	equal(t, "Do with the same", do("with", "5"), skipped)
	equal(t, "Do with another", do("with", "70"), "mismatch")
	equal(t, "Inbox with the same", receive("with", "5"), skipped)
	equal(t, "Inbox with another", receive("with", "70"), "rejected")
	equal(t, "Do with none", db.do(t.Context(), "with", succeed), skipped)
	equal(t, "Inbox with none", Receive(db.inbox(returns(nil)), "with", nil), skipped)
	equal(t, "First", db.First(consumer, idem.IDAt("with", queue)), false)

	equal(t, "a claim without one", db.First(consumer, idem.IDAt("without", queue)), true)
	equal(t, "Do after it", do("without", "5"), skipped)
	equal(t, "Inbox after it", receive("without", "5"), skipped)
	equal(t, "rows", db.Rows(), before+1)
}
