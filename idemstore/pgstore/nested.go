package pgstore

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/enclosing"
)

// runInside does the work in the transaction that ctx is in already, under a savepoint.
func (r *inTx) runInside(ctx context.Context, outer *transaction, c idemstore.Claim, keep time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	if outer.holds(r.Store, c.ID) {
		return nil, enclosing.ErrOwnClaim
	}
	t := &transaction{
		store: r.Store, runner: r, claim: c, rows: r.layout.RunRows(ctx, c.ID), claimFirst: outer.claimFirst, outer: outer,
		isSavepoint: true, pg: outer.pg, session: outer.session,
	}
	err := t.runInSavepoint(ctx, keep, work)
	if err == nil {
		outer.after(t.markCommitted()...)
		if !t.used {
			r.warnOnce(ctx, "pgstore: work inside a transaction has succeeded without using it, and runs again if that is rolled back; "+
				"for a call to a provider, use idemstore.ClaimFirst", "InTx", r.callSite)
		}
		return nil, nil
	}
	if errors.Is(err, idemstore.ErrRunning) {
		ctx, cancel := context.WithTimeout(ctx, time.Duration(r.timeout))
		defer cancel()
		rec, found, lookupErr := t.lookup(func(key idemstore.ID) (idemstore.Record, bool, error) {
			return scanRecord(key, outer.managed.QueryRow(ctx, r.sql.lookup, key[:]))
		})
		if found {
			return rec.Answer(c)
		}
		if lookupErr != nil { // which has aborted the transaction, so that waiting for the claim is useless
			return nil, r.wrapError("look-up", lookupErr)
		}
	}
	return nil, t.setup.AddTo(err)
}

// runInSavepoint claims, does the work, and releases the savepoint or rolls it back.
func (t *transaction) runInSavepoint(ctx context.Context, keep time.Duration, work func(context.Context) ([]byte, error)) error {
	s := t.store
	var savepoint *managedTx
	err := s.detached(ctx, func(ctx context.Context) (err error) {
		savepoint, err = t.outer.managed.begin(ctx, true)
		return err
	})
	if err != nil {
		return err
	}
	t.managed = &managedTx{Tx: savepoint.Tx, owner: t, scope: savepoint.scope}
	defer func() {
		t.advance(phaseEnding)
		// After any other error the outer commit fails by itself.
		if err := s.detached(ctx, savepoint.Rollback); errors.Is(err, errRowsOpen) {
			t.fail(err)
		}
	}()
	if t.claims() {
		for _, key := range t.rows {
			err := s.timeout.Do(ctx, func(ctx context.Context) error {
				return t.scanClaim(savepoint.QueryRow(ctx, s.sql.begin, t.beginArgs(key, keep)...))
			})
			if err != nil {
				return err
			}
		}
	}
	result, err := work(t.startWork(ctx))
	if err != nil {
		return err
	}
	t.advance(phaseEnding)
	return s.detached(ctx, func(ctx context.Context) error {
		if t.claims() {
			sql, args := t.finish(result)
			if _, err := savepoint.Exec(ctx, sql, args...); err != nil {
				return err
			}
		}
		return savepoint.Commit(ctx)
	})
}

// holds reports whether t, or a transaction around it on its connection, has that claim in the table of s.
// t may be nil.
func (t *transaction) holds(s *Store, id idemstore.ID) bool {
	if t == nil || id == (idemstore.ID{}) {
		return false
	}
	own := t.store.table == s.table && (t.claim.ID == id || t.batch != nil && t.batch.IsNew(id))
	return own || t.isSavepoint && t.outer.holds(s, id)
}

// checkNotEnclosed refuses a First for a message that the work around it is handling. In that work's
// transaction it would find a duplicate, and in another one it would wait for the work.
func (s *Store) checkNotEnclosed(ctx context.Context, tx pgx.Tx, consumer string, messages ...idem.Identity) error {
	t := transactionOn(ctx, s.pool)
	managed, isManaged := tx.(*managedTx)
	if isManaged {
		t = managed.owner
	}
	isHeld := func(m idem.Identity) bool { return t.holds(s, idemstore.MessageID(consumer, m)) }
	if t != nil && slices.ContainsFunc(messages, isHeld) && (isManaged || s.isOnDatabaseOf(tx)) {
		return enclosing.ErrOwnClaim
	}
	return nil
}

func (s *Store) isOnDatabaseOf(tx pgx.Tx) bool {
	ours, theirs := s.pool.Config().ConnConfig, tx.Conn().Config()
	return ours.Host == theirs.Host && ours.Port == theirs.Port && ours.Database == theirs.Database
}
