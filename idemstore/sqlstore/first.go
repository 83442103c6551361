package sqlstore

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"strings"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// First records a message in tx and reports whether it is new to that consumer. If another
// transaction has just recorded it, First waits until that one ends.
//
// That wait lasts as long as the other's work, so [WithCallTimeout] doesn't apply: give ctx a
// deadline. First never abandons a statement in tx, even if the driver ignores ctx.
//
// Commit tx together with the message's work: both are there, or neither is. If First
// reports false, the message was handled before, and there is nothing left to do but to
// acknowledge it. After an error, such as a deadlock, roll back, back off, and try again in a new
// transaction. Don't requeue the message at once, which can use up the broker's delivery limit.
//
// A message without an ID is always new. One whose claim is unfinished, as
// [idemstore.ClaimFirst] can leave it, is neither new nor handled: the error is [idemstore.ErrRunning].
//
// This is the inbox pattern, for a transaction of your own; [Tx] says what counts as one. ctx
// doesn't know of tx, so [DB] and [AfterCommit] are outside of it: DB returns the pool, whose writes
// commit alone, and AfterCommit calls its function at once. For code that uses them, take
// [idemstore.Inbox] with [Store.InSQLTx] or [Store.InTx]. It has the same IDs and window, so a
// service can switch. Remove First when you do: it fails for a message that the inbox around ctx has
// claimed in the same table.
func (s *Store) First(ctx context.Context, tx Tx, consumer string, id idem.Identity) (bool, error) {
	if err := s.checkFirst(ctx, tx); err != nil {
		return false, err
	}
	sqlcommon.WarnOfMissingIDs(ctx, s.logger, consumer, id)
	if id.ID == "" {
		return true, nil
	}
	messages := []idem.Identity{id}
	first, err := s.recordUnlessOwn(ctx, tx, consumer, messages, func(ctx context.Context) ([]bool, error) {
		if s.layout != sqlcommon.Hashed {
			return s.firstBatch(ctx, tx, consumer, messages)
		}
		first, err := s.firstHashed(ctx, tx, consumer, id)
		return []bool{first}, err
	})
	return err == nil && first[0], err
}

func (s *Store) firstHashed(ctx context.Context, tx Tx, consumer string, id idem.Identity) (bool, error) {
	v := valuesOf(idemstore.Claim{ID: idemstore.MessageID(consumer, id)}, true, nil, s.window)
	v["token"], v["fingerprint"] = []byte{}, []byte{}
	first, err := s.exec(ctx, tx, s.sql.first, v)
	s.sweeper.Wrote(1)
	if err == nil {
		err = sqlcommon.CheckDuplicates(consumer, []idem.Identity{id}, []bool{first}, s.unfinishedCounter(ctx, tx))
	}
	return first, s.wrapError("first", err)
}

// FirstBatch is [Store.First] for many messages, in one statement for each 10,000. Duplicates take
// one more. It reports for each of ids whether it is new. An ID that occurs twice
// is new only the first time. After an error, roll tx back.
//
// Transactions with overlapping batches wait for one another. They don't deadlock if each calls
// FirstBatch once, before its other writes, except on MySQL: retry the transaction there.
func (s *Store) FirstBatch(ctx context.Context, tx Tx, consumer string, ids []idem.Identity) ([]bool, error) {
	if err := s.checkFirst(ctx, tx); err != nil {
		return nil, err
	}
	sqlcommon.WarnOfMissingIDs(ctx, s.logger, consumer, ids...)
	return s.recordUnlessOwn(ctx, tx, consumer, ids, func(ctx context.Context) ([]bool, error) {
		return s.firstBatch(ctx, tx, consumer, ids)
	})
}

func (s *Store) firstBatch(ctx context.Context, tx Tx, consumer string, ids []idem.Identity) ([]bool, error) {
	batch := s.layout.NewBatch(consumer, ids)
	if err := s.writeBatch(ctx, tx, batch, s.window); err != nil {
		return nil, err
	}
	return batch.First, nil
}

// recorded is what a dialect has learned by writing the rows of a batch.
type recorded struct {
	written    []idemstore.ID
	readOthers bool // it has read the rows that were there already
	unfinished int  // how many of those are unfinished
}

func (s *Store) writeBatch(ctx context.Context, tx Tx, batch *sqlcommon.Batch, keep time.Duration) error {
	count, unfinished := s.unfinishedCounter(ctx, tx), 0
	err := batch.Record(func(keys []idemstore.ID) ([]idemstore.ID, error) {
		r, err := s.dialect.recordBatch(s, ctx, tx, keys, keep)
		if unfinished += r.unfinished; r.readOthers {
			count = func([]idemstore.ID) (int, error) { return unfinished, nil }
		}
		return r.written, err
	})
	s.sweeper.Wrote(batch.Len())
	if err != nil {
		return s.wrapError("first", err)
	}
	return s.wrapError("first", batch.SettleDuplicates(count, func(keys []idemstore.ID) error {
		for _, key := range keys { // by key, since on MySQL a join might scan and lock the table
			if _, err := s.exec(ctx, tx, s.sql.forget, values{"id": key[:]}); err != nil {
				return err
			}
		}
		return nil
	}))
}

func (s *Store) unfinishedCounter(ctx context.Context, tx Tx) func([]idemstore.ID) (int, error) {
	return func(ids []idemstore.ID) (unfinished int, err error) {
		query, v := s.sql.countUnfinished, values{"ids": s.dialect.encodeIDs(ids)}
		if s.dialect.name == MySQL.name {
			query = s.compileUnprepared(tx, s.dialect.countUnfinished, v)
		}
		text, args := query.bind(ctx, v)
		err = scanRow(ctx, tx, text, args, &unfinished)
		return unfinished, err
	}
}

func (s *Store) checkFirst(ctx context.Context, tx Tx) error {
	if s.window <= 0 {
		return fmt.Errorf("sqlstore: the window is %v, but must be greater than 0", s.window)
	}
	if err := cmp.Or(s.layout.Check("sqlstore"), s.checkShardKey(ctx)); err != nil {
		return err
	}
	return s.checkUsersTx(ctx, tx)
}

// checkUsersTx fails if tx is no transaction, and warns if it is in a schema that the purge may miss.
func (s *Store) checkUsersTx(ctx context.Context, tx Tx) error {
	if err := s.dialect.requireTx(ctx, tx); err != nil {
		return err
	}
	return s.sweptSchema.compare(ctx, s, tx)
}

// hexArray returns ids as a JSON array, so that one prepared statement serves batches of any size.
func hexArray(ids []idemstore.ID) string {
	texts := make([]string, len(ids))
	for i, id := range ids {
		texts[i] = hex.EncodeToString(id[:])
	}
	return `["` + strings.Join(texts, `","`) + `"]`
}
