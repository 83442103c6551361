package pgstore

import (
	"cmp"
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// First records a message in tx and reports whether it is new to that consumer. If another
// transaction has just recorded it, First waits until that one ends. Above READ COMMITTED the
// server may refuse that with a serialization failure.
//
// After an error, roll back, back off, and try again in a new transaction. Don't requeue the message
// at once, which can use up the broker's delivery limit.
//
// That wait lasts as long as the other's work, so [WithCallTimeout] doesn't apply: give ctx a
// deadline.
//
// Commit tx together with the message's work: both are there, or neither is. If First
// reports false, the message was handled before, and there is nothing left to do but to
// acknowledge it. A message without an ID is always new. One whose claim is unfinished, as
// [idemstore.ClaimFirst] can leave it, is neither new nor handled: the error is [idemstore.ErrRunning].
//
// This is the inbox pattern, for a transaction of your own. ctx doesn't know of tx, so [DB] and
// [AfterCommit] are outside of it: DB returns the pool, whose writes commit alone, and AfterCommit
// calls its function at once. For code that uses them, take [idemstore.Inbox] with [Store.InTx]. It
// has the same IDs and window, so a service can switch. Inside the inbox's handler, First for the same
// consumer and message returns an error.
func (s *Store) First(ctx context.Context, tx pgx.Tx, consumer string, id idem.Identity) (bool, error) {
	if err := cmp.Or(s.checkFirst(), s.checkNotEnclosed(ctx, tx, consumer, id)); err != nil {
		return false, err
	}
	sqlcommon.WarnOfMissingIDs(ctx, s.logger, consumer, id)
	if id.ID == "" {
		return true, nil
	}
	messages := []idem.Identity{id}
	if s.layout != sqlcommon.Hashed {
		first, err := s.firstBatch(ctx, tx, consumer, messages)
		return err == nil && first[0], err
	}
	claim, none := idemstore.MessageID(consumer, id), []byte{}
	tag, err := tx.Exec(ctx, s.sql.first, claim[:], none, none, true, nil, s.window)
	s.sweeper.Wrote(1)
	if err != nil {
		return false, s.wrapError("first", err)
	}
	first := tag.RowsAffected() == 1
	return first, s.wrapError("first", sqlcommon.CheckDuplicates(consumer, messages, []bool{first}, s.unfinishedCounter(ctx, tx)))
}

// FirstBatch is [Store.First] for many messages, in one round trip for each 10,000, and a second if
// there are duplicates. It reports for each of ids whether it is new. An ID that occurs twice is new
// only the first time. After an error, roll tx back.
//
// Transactions with overlapping batches wait for one another. They don't deadlock if each calls
// FirstBatch once, before its other writes.
func (s *Store) FirstBatch(ctx context.Context, tx pgx.Tx, consumer string, ids []idem.Identity) ([]bool, error) {
	if err := cmp.Or(s.checkFirst(), s.checkNotEnclosed(ctx, tx, consumer, ids...)); err != nil {
		return nil, err
	}
	sqlcommon.WarnOfMissingIDs(ctx, s.logger, consumer, ids...)
	return s.firstBatch(ctx, tx, consumer, ids)
}

func (s *Store) firstBatch(ctx context.Context, tx pgx.Tx, consumer string, ids []idem.Identity) ([]bool, error) {
	batch := s.layout.NewBatch(consumer, ids)
	err := batch.Record(func(keys []idemstore.ID) ([]idemstore.ID, error) {
		var written []byte
		err := tx.QueryRow(ctx, s.sql.firstBatch, sqlcommon.JoinIDs(keys), s.window.Microseconds()).Scan(&written)
		return sqlcommon.SplitIDs(written), err
	})
	s.sweeper.Wrote(batch.Len())
	if err == nil {
		err = s.settleDuplicates(ctx, tx, batch)
	}
	if err != nil {
		return nil, s.wrapError("first", err)
	}
	return batch.First, nil
}

// settleDuplicates takes round trips only if there are any.
func (s *Store) settleDuplicates(ctx context.Context, db DBTX, batch *sqlcommon.Batch) error {
	return batch.SettleDuplicates(s.unfinishedCounter(ctx, db), func(keys []idemstore.ID) error {
		var b pgx.Batch
		for _, key := range keys {
			b.Queue(s.sql.forget, key[:])
		}
		return db.SendBatch(ctx, &b).Close()
	})
}

func (s *Store) unfinishedCounter(ctx context.Context, db DBTX) func([]idemstore.ID) (int, error) {
	return func(ids []idemstore.ID) (unfinished int, err error) {
		err = db.QueryRow(ctx, s.sql.countUnfinished, sqlcommon.JoinIDs(ids)).Scan(&unfinished)
		return unfinished, err
	}
}

func (s *Store) checkFirst() error {
	if s.window <= 0 {
		return fmt.Errorf("pgstore: the window is %v, but must be greater than 0", s.window)
	}
	return s.layout.Check("pgstore")
}
