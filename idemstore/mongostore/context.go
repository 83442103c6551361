package mongostore

import (
	"context"
	"errors"
	"fmt"

	"go.mongodb.org/mongo-driver/v2/mongo"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/ctxvalue"
)

// phase is how far a transaction has come, as its work's context sees it.
type phase int

const (
	working   phase = iota
	returned        // the work has returned, and the transaction is rolled back or not committed yet
	committed       // calls with the work's context are on their own
)

// callWork calls work with the session in its context. That context doesn't end with the caller's: a write that
// is never sent, and whose error the work ignores, would be missing from what is committed.
func (t *transaction) callWork(ctx context.Context, work func(context.Context) ([]byte, error)) (result []byte, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if t.claims() {
		ctx = idemstore.WithID(ctx, t.claim.ID)
	}
	defer func() {
		t.mu.Lock()
		t.phase = returned
		failure := t.failure
		t.mu.Unlock()
		err = withFailure(err, failure)
	}()
	if watch := t.store.limitWatch; watch != nil {
		return watch.Run(workContext{ctx, t}, work)
	}
	return work(workContext{ctx, t})
}

// withFailure returns the error of work that has returned workErr, with the failure if the work has hidden it.
func withFailure(workErr, failure error) error {
	switch {
	case failure == nil || errors.Is(workErr, failure):
		return workErr
	case workErr == nil:
		return failure
	}
	return fmt.Errorf("%w, after: %w", workErr, failure)
}

type transactionKey struct{}

// workContext gives out the transaction's session only while the work runs. Afterwards the driver lends that
// session to another message, whose transaction a late write would abort.
type workContext struct {
	context.Context
	t *transaction
}

func (c workContext) Value(key any) any {
	switch key.(type) {
	case transactionKey:
		return c.t
	case ctxvalue.DriverSessionKey:
		return true
	}
	value := c.Context.Value(key)
	if session, ok := value.(*mongo.Session); ok && session == c.t.session {
		return c.t.sessionForCall()
	}
	return value
}

func (t *transaction) sessionForCall() *mongo.Session {
	t.mu.Lock()
	phase := t.phase
	t.used = t.used || phase == working
	t.mu.Unlock()
	switch phase {
	case working:
		return t.session
	case committed:
		return nil
	}
	// The driver refuses each call on a session that has ended. Only if that session's transaction seems to
	// run does it refuse before it touches what the session has shared.
	refusing, err := startTransaction(t.session.Client(), nil)
	if err != nil {
		return t.session
	}
	refusing.EndSession(context.Background())
	return refusing
}

// transactionOf returns the transaction on c's client that ctx belongs to, or nil. One that was committed doesn't
// count. One that was rolled back does: its calls fail, instead of being committed alone.
func (c collection) transactionOf(ctx context.Context) *transaction {
	t, _ := ctxvalue.Get[*transaction](ctx, transactionKey{})
	if t == nil || t.session.Client() != c.Database().Client() || t.isIn(committed) {
		return nil
	}
	return t
}

func (t *transaction) isIn(p phase) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.phase == p
}

func (t *transaction) isUsed() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.used
}

func (t *transaction) markUnused() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.used = false
}

// holds reports whether the work is running, and has that claim of the store s.
func (t *transaction) holds(s *Store, id idemstore.ID) bool {
	return t.claim.ID == id && t.store.claims.Database().Name() == s.claims.Database().Name() && t.isIn(working)
}

// claimFirstOf returns a value that differs for each run of work under a ClaimFirst.
func claimFirstOf(ctx context.Context) any {
	run, _ := ctxvalue.Get[any](ctx, ctxvalue.ClaimFirstKey{})
	return run
}
