package sqlstore

import (
	"context"
	"database/sql"
	"encoding/hex"
	"errors"
	"time"

	"github.com/idem-go/idem/idemstore"
)

// Claim writes c as running and reports whether it did.
func (s *Store) Claim(ctx context.Context, c idemstore.Claim, lease time.Duration) (bool, error) {
	v := valuesOf(c, false, nil, lease)
	if s.dialect.sessionLocks {
		pool, err := s.poolSession(ctx)
		if err != nil {
			s.connectAfterDeadline(ctx)
			return false, s.wrapError("claim", err)
		}
		v["lock"] = s.lockName(pool, c.ID)
		v["id_hex"], v["token_hex"] = hex.EncodeToString(c.ID[:]), hex.EncodeToString(c.Token[:])
		v["fingerprint_hex"] = hex.EncodeToString(c.Fingerprint[:])
	}
	won, err := s.execStandalone(s.onOwnShard(ctx, c.ID), "claim", s.sql.claim, v)
	if won {
		s.sweeper.Wrote(1)
	}
	return won, err
}

// Renew makes a running claim last for lease from now.
func (s *Store) Renew(ctx context.Context, c idemstore.Claim, lease time.Duration) (bool, error) {
	return s.execStandalone(s.onOwnShard(ctx, c.ID), "renew", s.sql.renew, valuesOf(c, false, nil, lease))
}

// Complete makes c done for keep from now.
func (s *Store) Complete(ctx context.Context, c idemstore.Claim, result []byte, keep time.Duration) error {
	mine, err := s.execStandalone(s.onOwnShard(ctx, c.ID), "complete", s.sql.complete, valuesOf(c, true, result, keep))
	if err == nil && !mine {
		return idemstore.ErrLost
	}
	return err
}

// Release removes c if it is running.
func (s *Store) Release(ctx context.Context, c idemstore.Claim) error {
	_, err := s.execStandalone(s.onOwnShard(ctx, c.ID), "release", s.sql.release, valuesOf(c, false, nil, 0))
	return err
}

// Forget removes a claim, running or done, and reports whether there was one. It doesn't
// see the claim of a transaction that is under way. A message may have two claims: see [idemstore.MessageID].
// On [Vitess] it removes that ID from all shards.
func (s *Store) Forget(ctx context.Context, id idemstore.ID) (bool, error) {
	return s.execStandalone(s.withoutShard(ctx), "forget", s.sql.forget, values{"id": id[:]})
}

// Lookup returns the claim of that ID.
func (s *Store) Lookup(ctx context.Context, id idemstore.ID) (idemstore.Record, bool, error) {
	rec, err := s.lookupIn(s.onOwnShard(ctx, id), s.standalone, id)
	if err == nil && rec == nil && s.isVitess() { // a transaction's claim has the key of its work
		rec, err = s.lookupIn(s.withoutShard(ctx), s.standalone, id)
	}
	if err != nil || rec == nil {
		return idemstore.Record{}, false, s.wrapError("look-up", err)
	}
	return *rec, true, nil
}

func (s *Store) lookupIn(ctx context.Context, begin Begin, id idemstore.ID) (*idemstore.Record, error) {
	return callIn(ctx, s.timeout, begin, func(ctx context.Context, tx Tx) (*idemstore.Record, error) { return s.lookup(ctx, tx, id) })
}

// lookup returns nil if there is no claim of that ID.
func (s *Store) lookup(ctx context.Context, tx Tx, id idemstore.ID) (*idemstore.Record, error) {
	var rec idemstore.Record
	var token, fingerprint []byte
	var done sql.NullBool
	var left int64
	query := s.sql.lookup
	if s.isVitess() {
		query = s.vitessLookup(ctx, id)
	}
	err := scanRow(ctx, tx, query.text, query.args(values{"id": id[:]}), &token, &fingerprint, &done, &rec.Result, &left)
	if errors.Is(err, sql.ErrNoRows) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if !done.Valid {
		return nil, errDirtyReads
	}
	rec.ID, rec.Done = id, done.Bool
	copy(rec.Token[:], token)
	copy(rec.Fingerprint[:], fingerprint)
	rec.Left = time.Duration(left) * time.Microsecond
	return &rec, nil
}
