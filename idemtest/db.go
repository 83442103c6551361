package idemtest

import (
	"context"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

// DB is a database in memory, for testing a handler without a server. It is an [idemstore.Runner]
// that stands in for InTx of pgstore and sqlstore: the claim, the messages of each [Outbox] and the
// functions of [AfterCommit] are committed together, or rolled back together.
//
// A Run inside the work of another one is part of that transaction, as with pgstore. sqlstore
// refuses it. Any number of goroutines may use a DB, also under testing/synctest.
//
// A DB runs no SQL and has no locks or constraints. pgstore.DB and sqlstore.DB don't know its
// transactions, so test your SQL on a real server.
type DB struct {
	claims idemstore.Memory

	mu     sync.Mutex // protects what follows
	tables map[string]*outboxTable
	ended  chan struct{} // see nextEnd; nil if no batch has asked
}

var _ idemstore.Runner = (*DB)(nil)

// NewDB returns an empty database.
func NewDB() *DB {
	return &DB{claims: idemstore.Memory{MaxBytes: math.MaxInt64}, tables: map[string]*outboxTable{}}
}

// Run implements [idemstore.Runner].
func (db *DB) Run(ctx context.Context, c idemstore.Claim, keep time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	tx, err := db.begin(ctx, keep)
	if err != nil {
		return nil, err
	}
	defer tx.rollback()

	if c.ID == (idemstore.ID{}) {
		if _, err := work(tx.context(ctx)); err != nil {
			return nil, err
		}
		return nil, tx.commit(ctx)
	}
	if rec, err := tx.claim(c); rec != nil || err != nil {
		return rec, err
	}
	result, err := work(idemstore.WithID(tx.context(ctx), c.ID))
	if err != nil {
		return nil, err
	}
	tx.setResult(c.ID, result)
	return nil, tx.commit(ctx)
}

func (db *DB) begin(ctx context.Context, keep time.Duration) (*transaction, error) {
	if keep <= 0 {
		return nil, fmt.Errorf("%w: keep is %v, but must be greater than 0", idem.ErrInvalidOption, keep)
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return &transaction{db: db, keep: keep, outer: innermost(ctx), parent: openTransaction(ctx, db)}, nil
}

// AfterCommit calls fn when the transaction of a [DB] that ctx belongs to has been committed, and
// never if it is rolled back. Outside of a transaction it calls fn at once. A fake of your own
// table makes its writes in fn, and so takes part in the transaction.
func AfterCommit(ctx context.Context, fn func(context.Context)) {
	tx := openTransaction(ctx, nil)
	if tx == nil {
		fn(context.WithoutCancel(ctx))
		return
	}
	_ = tx.add(changes{hooks: []func(context.Context){fn}}) // it fails after a rollback
}
