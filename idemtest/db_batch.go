package idemtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

var _ idemstore.BatchRunner = (*DB)(nil)

// RunBatch implements [idemstore.BatchRunner].
func (db *DB) RunBatch(ctx context.Context, consumer string, messages []idem.Identity, keep time.Duration, work func(context.Context, []bool) error) error {
	tx, err := db.begin(ctx, keep)
	if err != nil {
		return err
	}
	defer tx.rollback()
	if tx.parent != nil {
		return fmt.Errorf("%w: a batch can't run inside another transaction of its DB", idem.ErrInvalidOption)
	}

	ids, order := make([]idemstore.ID, len(messages)), make([]int, len(messages))
	for i, m := range messages {
		ids[i], order[i] = idemstore.MessageID(consumer, m), i
	}
	// All batches claim in the same order, so that no two wait for each other.
	slices.SortStableFunc(order, func(a, b int) int { return bytes.Compare(ids[a][:], ids[b][:]) })
	first := make([]bool, len(messages))
	for _, i := range order {
		if first[i], err = tx.claimMessage(ctx, ids[i]); err != nil {
			return err
		}
	}
	if err := work(tx.context(ctx), first); err != nil {
		return err
	}
	return tx.commit(ctx)
}

// claimMessage reports whether a message is new. It waits while another transaction has its claim.
func (tx *transaction) claimMessage(ctx context.Context, id idemstore.ID) (first bool, err error) {
	if id == (idemstore.ID{}) {
		return true, nil
	}
	if _, repeated := tx.lookup(id); repeated {
		return false, nil
	}
	for {
		ended := tx.db.nextEnd()
		done, err := tx.claim(idemstore.Claim{ID: id})
		if !errors.Is(err, idemstore.ErrRunning) {
			return done == nil, err
		}
		select {
		case <-ended:
		case <-ctx.Done():
			return false, ctx.Err()
		}
	}
}

// nextEnd returns a channel that is closed when a transaction has settled its claims.
func (db *DB) nextEnd() <-chan struct{} {
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.ended == nil {
		db.ended = make(chan struct{})
	}
	return db.ended
}

func (db *DB) announceEnd() {
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.ended != nil {
		close(db.ended)
		db.ended = nil
	}
}
