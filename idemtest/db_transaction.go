package idemtest

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/ctxvalue"
	"github.com/idem-go/idem/internal/enclosing"
)

// untilTheEnd is the lease of a claim, which lasts as long as its transaction.
const untilTheEnd = 100 * 365 * 24 * time.Hour

var errTransactionEnded = errors.New("idemtest: the transaction has ended")

// transaction is one of a [DB]. It collects its changes, and applies them when it commits.
type transaction struct {
	db     *DB
	keep   time.Duration
	outer  *transaction // what the context of Run belonged to, on any DB
	parent *transaction // on db. If it isn't nil, this one is a savepoint of it

	mu      sync.Mutex // protects what follows
	state   transactionState
	changes changes
}

type transactionState int

const (
	txOpen transactionState = iota
	txCommitted
	txRolledBack
)

// changes are what a commit applies.
type changes struct {
	claims []idemstore.Record // running in db.claims until then; Left is how long to keep each
	writes []func()           // to the outboxes
	hooks  []func(context.Context)
}

type transactionKey struct{}

// context returns the context of the work.
func (tx *transaction) context(ctx context.Context) context.Context {
	return context.WithValue(ctx, transactionKey{}, tx)
}

func innermost(ctx context.Context) *transaction {
	tx, _ := ctxvalue.Get[*transaction](ctx, transactionKey{})
	return tx
}

// openTransaction returns the innermost transaction on db that ctx belongs to, or on any DB if db
// is nil. One that was committed doesn't count. One that was rolled back does, so that writes fail.
func openTransaction(ctx context.Context, db *DB) *transaction {
	for tx := innermost(ctx); tx != nil; tx = tx.outer {
		if (db == nil || tx.db == db) && !tx.isCommitted() {
			return tx
		}
	}
	return nil
}

func (tx *transaction) isCommitted() bool {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return tx.state == txCommitted
}

func (tx *transaction) add(more changes) error {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if tx.state != txOpen {
		return errTransactionEnded
	}
	tx.changes.claims = append(tx.changes.claims, more.claims...)
	tx.changes.writes = append(tx.changes.writes, more.writes...)
	tx.changes.hooks = append(tx.changes.hooks, more.hooks...)
	return nil
}

// claim returns nil, nil if the transaction has got the claim, or else what Run returns.
func (tx *transaction) claim(c idemstore.Claim) (*idemstore.Record, error) {
	for around := tx.parent; around != nil; around = around.parent {
		switch rec, found := around.lookup(c.ID); {
		case found && !rec.Done:
			return nil, enclosing.ErrOwnClaim
		case found:
			return rec.Answer(c)
		}
	}
	ctx := context.Background()
	c.Token = idemstore.NewToken()
	for { // another transaction may roll back between the two calls
		won, err := tx.db.claims.Claim(ctx, c, untilTheEnd)
		if err != nil {
			return nil, err
		}
		if won {
			return nil, tx.add(changes{claims: []idemstore.Record{{Claim: c, Left: tx.keep}}})
		}
		rec, found, err := tx.db.claims.Lookup(ctx, c.ID)
		if err != nil {
			return nil, err
		}
		if found {
			return rec.Answer(c)
		}
	}
}

// lookup finds a claim that isn't committed yet.
func (tx *transaction) lookup(id idemstore.ID) (rec idemstore.Record, found bool) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	i := slices.IndexFunc(tx.changes.claims, func(rec idemstore.Record) bool { return rec.ID == id })
	if i < 0 {
		return rec, false
	}
	return tx.changes.claims[i], true
}

func (tx *transaction) setResult(id idemstore.ID, result []byte) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	for i := range tx.changes.claims {
		if rec := &tx.changes.claims[i]; rec.ID == id {
			rec.Done, rec.Result = true, bytes.Clone(result)
		}
	}
}

// end returns the changes, or none if the transaction has ended before.
func (tx *transaction) end(state transactionState) changes {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if tx.state != txOpen {
		return changes{}
	}
	made := tx.changes
	tx.state, tx.changes = state, changes{}
	return made
}

// commit applies the changes. Those of a savepoint go to its parent instead.
func (tx *transaction) commit(ctx context.Context) error {
	made := tx.end(txCommitted)
	if tx.parent != nil {
		err := tx.parent.add(made)
		if err != nil {
			tx.release(made)
		}
		return err
	}
	ctx = context.WithoutCancel(ctx)
	for _, write := range made.writes { // first, so that a duplicate finds the work done
		write()
	}
	for _, rec := range made.claims {
		if err := tx.db.claims.Complete(ctx, rec.Claim, rec.Result, rec.Left); err != nil {
			return err
		}
	}
	tx.db.announceEnd()
	idemstore.Committed(ctx)
	for _, hook := range made.hooks {
		hook(ctx)
	}
	return nil
}

// rollback does nothing after a commit.
func (tx *transaction) rollback() { tx.release(tx.end(txRolledBack)) }

func (tx *transaction) release(undone changes) {
	for _, rec := range undone.claims {
		_ = tx.db.claims.Release(context.Background(), rec.Claim) // it fails only when its context ends
	}
	tx.db.announceEnd()
}
