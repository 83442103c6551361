package inboxtest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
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

func succeed(context.Context) error { return nil }

func (db Database) testDo(t *testing.T) {
	t.Run("commits all or nothing", db.testDoCommits)
	t.Run("shares claims", db.testDoSharesClaims)
	t.Run("running elsewhere", db.testDoWaits)
	t.Run("fingerprints", db.testFingerprints)
}

func (db Database) testDoCommits(t *testing.T) {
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

func (db Database) testDoSharesClaims(t *testing.T) {
	handle := db.inbox(returns(nil))
	equal(t, "Do", db.do(t.Context(), "of Do", succeed), handled)
	equal(t, "Inbox after Do", Receive(handle, "of Do", nil), skipped)
	equal(t, "First after Do", db.First(consumer, idem.IDAt("of Do", queue)), false)
	equal(t, "Inbox", Receive(handle, "of Inbox", nil), handled)
	equal(t, "Do after Inbox", db.do(t.Context(), "of Inbox", succeed), skipped)
	equal(t, "First", db.First(consumer, idem.IDAt("of First", queue)), true)
	equal(t, "Do after First", db.do(t.Context(), "of First", succeed), skipped)
}

// announcing is a Runner that tells of its first call.
type announcing struct {
	idemstore.Runner
	called chan struct{}
}

func (a announcing) Run(ctx context.Context, c idemstore.Claim, window time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	select {
	case a.called <- struct{}{}:
	default:
	}
	return a.Runner.Run(ctx, c, window, work)
}

func (db Database) testDoWaits(t *testing.T) {
	for name, c := range map[string]struct {
		firstErr      error
		first, second string
	}{"commit": {nil, handled, skipped}, "rollback": {errDeclined, "declined", handled}} {
		before, id, second := db.Rows(), t.Name()+name, make(chan string, 1)
		other, called := db, make(chan struct{}, 1)
		other.Runner = announcing{db.Runner, called}
		equal(t, name+": first call", db.do(t.Context(), id, func(ctx context.Context) error {
			go func() { second <- other.do(t.Context(), id, succeed) }()
			<-called
			return errors.Join(db.Hang(ctx), c.firstErr)
		}), c.first)
		equal(t, name+": second call", testkit.Receive(t, "the second call", second), c.second)
		equal(t, name+": rows", db.Rows(), before+1)
	}
}

func (db Database) testFingerprints(t *testing.T) {
	before := db.Rows()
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
	equal(t, "First", db.First(consumer, idem.IDAt("with", queue)), false)

	equal(t, "a claim without one", db.First(consumer, idem.IDAt("without", queue)), true)
	equal(t, "Do after it", do("without", "5"), skipped)
	equal(t, "Inbox after it", receive("without", "5"), skipped)
	equal(t, "rows", db.Rows(), before+1)
}
