package pgstore

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/groupcommit"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// Claim writes c as running and reports whether it did.
func (s *Store) Claim(ctx context.Context, c idemstore.Claim, lease time.Duration) (bool, error) {
	won, err := s.write(ctx, claimWrite{claim: c, ttl: lease})
	if won {
		s.sweeper.Wrote(1)
	}
	return won, err
}

// Renew makes a running claim last for lease from now.
func (s *Store) Renew(ctx context.Context, c idemstore.Claim, lease time.Duration) (bool, error) {
	return s.exec(ctx, "renew", s.sql.renew, writeArgs(c, false, nil, lease)...)
}

// Complete makes c done for keep from now.
func (s *Store) Complete(ctx context.Context, c idemstore.Claim, result []byte, keep time.Duration) error {
	mine, err := s.write(ctx, claimWrite{claim: c, done: true, result: result, ttl: keep})
	if err == nil && !mine {
		return idemstore.ErrLost
	}
	return err
}

// Release removes c if it is running.
func (s *Store) Release(ctx context.Context, c idemstore.Claim) error {
	_, err := s.exec(ctx, "release", s.sql.release, c.ID[:], c.Token[:])
	return err
}

// Forget removes a claim, running or done, and reports whether there was one. It doesn't
// see the claim of a transaction that is under way. A message may have two claims: see [idemstore.MessageID].
func (s *Store) Forget(ctx context.Context, id idemstore.ID) (bool, error) {
	return s.exec(ctx, "forget", s.sql.forget, id[:])
}

// Lookup returns the claim of that ID.
func (s *Store) Lookup(ctx context.Context, id idemstore.ID) (rec idemstore.Record, found bool, err error) {
	err = s.call(ctx, "look-up", func(ctx context.Context, conn *pgxpool.Conn) error {
		rec, found, err = scanRecord(id, conn.QueryRow(ctx, s.sql.lookup, id[:]))
		return err
	})
	return rec, found, err
}

// claimWrite is a new claim or, if done, a completion.
type claimWrite struct {
	claim  idemstore.Claim
	done   bool
	result []byte
	ttl    time.Duration
}

// write reports whether w was written. Renewals and releases don't come here: they are rare, and a
// renewal must not linger in a group after its caller has gone on to release the claim.
func (s *Store) write(ctx context.Context, w claimWrite) (bool, error) {
	if s.groups != nil && w.result == nil && groupcommit.Allowed(ctx) {
		return s.groups.write(ctx, w)
	}
	return s.writeAlone(ctx, w)
}

// writeAlone gives w a statement and a commit of its own.
func (s *Store) writeAlone(ctx context.Context, w claimWrite) (bool, error) {
	args := writeArgs(w.claim, w.done, w.result, w.ttl)
	if w.done {
		return s.exec(ctx, "complete", s.sql.complete, args...)
	}
	return s.exec(ctx, "claim", s.sql.claim, append(args, s.locks.Key(w.claim.ID))...)
}

// exec runs a statement and reports whether it has changed a row.
func (s *Store) exec(ctx context.Context, verb, sql string, args ...any) (changed bool, err error) {
	err = s.call(ctx, verb, func(ctx context.Context, conn *pgxpool.Conn) error {
		tag, err := conn.Exec(ctx, sql, args...)
		changed = tag.RowsAffected() == 1
		return err
	})
	return changed, err
}

// call runs a statement that commits by itself, with its retries, within the store's timeout.
func (s *Store) call(ctx context.Context, verb string, run func(context.Context, *pgxpool.Conn) error) error {
	return s.timeout.Do(ctx, func(ctx context.Context) error {
		return s.retry(ctx, verb, func() error {
			return withConn(ctx, s.pool, func(conn *pgxpool.Conn) error { return run(ctx, conn) })
		})
	})
}

// retry runs a statement again for as long as it loses against concurrent ones, which
// happens if the database is SERIALIZABLE by default. It also takes another connection if
// one was cut: perhaps all idle ones of the pool were.
func (s *Store) retry(ctx context.Context, verb string, run func() error) error {
	err := sqlcommon.RetryConflicts(ctx, run)
	for cut := int32(0); sqlcommon.IsDisconnect(err) && cut < s.conns; cut++ {
		err = sqlcommon.RetryConflicts(ctx, run)
	}
	return s.wrapError(verb, err)
}
