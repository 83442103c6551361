package sqlstore

import (
	"cmp"
	"context"
	"crypto/md5"
	"encoding/hex"
	"slices"
	"strconv"
	"time"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
	"github.com/idem-go/idem/internal/backoff"
)

// sessionLock is a named lock of MySQL, which InTx holds while the work runs. The claim's row is
// what keeps work from running twice. The lock keeps duplicates from waiting for that row, which
// would take their connections, and end in a deadlock if the work fails.
//
// The lock outlives its transaction. If that ends early, as after a time limit, the connection
// returns to the pool with the lock, and may be in use by anyone. Such a lock is marked as
// abandoned by a row in the table, and a call that meets it takes its successor instead.
type sessionLock struct {
	id     idemstore.ID // of the claim, or a successor
	name   string
	holder int64 // the connection's number
}

// abandonedTTL keeps a mark for longer than a connection lives.
const abandonedTTL = 365 * 24 * time.Hour

// successor is the ID of the row that marks l as abandoned, and of the lock that replaces it.
func (l sessionLock) successor() idemstore.ID {
	return idemstore.NewID("abandoned lock", string(l.id[:]), strconv.FormatInt(l.holder, 10))
}

// lockName is MD5(CONCAT(DATABASE(), hex of id)), on which replicas of all releases must agree.
// MySQL 9.6 has no MD5 function.
func (s *Store) lockName(conn *session, id idemstore.ID) string {
	sum := md5.Sum([]byte(cmp.Or(s.schema, string(conn.database)) + hex.EncodeToString(id[:])))
	return hex.EncodeToString(sum[:])
}

// try returns 0 if it has taken the lock, else the holder's number, or -1 after losing a race.
// GET_LOCK alone would succeed for a lock that was abandoned on this very connection.
func (l sessionLock) try(ctx context.Context, tx Tx) (holder int64, err error) {
	err = scanRow(ctx, tx, "SELECT COALESCE(CAST(IS_USED_LOCK(?) AS SIGNED), IF(GET_LOCK(?, 0), 0, -1))", []any{l.name, l.name}, &holder)
	return holder, err
}

// underLock calls do while it holds the claim's lock. It fails if the unlock does: Galera reports a
// rollback to the next statement, whatever that is, and then accepts the COMMIT of nothing.
func (a *attempt) underLock(ctx context.Context, t *transaction, do func() error) (err error) {
	if !a.claims() || !a.store.dialect.sessionLocks || a.claimBatch != nil { // a batch's own claim has no duplicates
		return do()
	}
	lock, err := a.lock(ctx, t)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, a.unlock(context.WithoutCancel(ctx), t, lock)) }()
	return do()
}

// lock takes the claim's lock, or returns ErrRunning.
func (a *attempt) lock(ctx context.Context, t *transaction) (sessionLock, error) {
	conn, err := send(ctx, t, a.store.readSession)
	if err != nil {
		return sessionLock{}, a.store.wrapError("lock", err)
	}
	for id := a.claim.ID; ; {
		mine := sessionLock{id: id, name: a.store.lockName(conn, id), holder: conn.connection}
		existing := mine
		if existing.holder, err = send(ctx, t, mine.try); err != nil {
			a.abandoned = append(a.abandoned, mine) // the server may have granted it
			return sessionLock{}, a.store.wrapError("lock", err)
		}
		if existing.holder == 0 {
			return mine, nil
		}
		id = existing.successor()
		if slices.Contains(a.abandoned, existing) { // Begin has begun anew
			continue
		}
		abandoned, err := send(ctx, t, func(ctx context.Context, tx Tx) (bool, error) { return a.store.hasMark(ctx, tx, id) })
		if err != nil {
			return sessionLock{}, a.store.wrapError("lock", err)
		}
		if !abandoned {
			return sessionLock{}, idemstore.ErrRunning
		}
	}
}

// hasMark reports whether the row that marks a lock as abandoned exists. It is a locking read,
// since a plain one would take the transaction's snapshot before the work has locked its own rows.
func (s *Store) hasMark(ctx context.Context, tx Tx, id idemstore.ID) (exists bool, err error) {
	query := s.compile("SELECT count(*) FROM CLAIMS WHERE id = @id AND expires_at > NOW LOCK IN SHARE MODE")
	err = scanRow(ctx, tx, query.text, query.args(values{"id": id[:]}), &exists)
	return exists, err
}

// unlock releases l. After a conflict it tries again, since the rollback has left the lock in place.
func (a *attempt) unlock(ctx context.Context, t *transaction, l sessionLock) error {
	release := func() error { return t.exec(ctx, "DO RELEASE_LOCK(?)", l.name) }
	err := release()
	lastErr := err
	if sqlcommon.IsConflict(err) {
		lastErr = release()
	}
	if lastErr != nil && !sqlcommon.IsDisconnect(lastErr) { // a lock ends with its connection
		a.abandoned = append(a.abandoned, l)
	}
	return a.store.wrapError("unlock", err)
}

// freeAbandoned frees the claim's ID for a retry, after the transaction has ended.
func (a *attempt) freeAbandoned(ctx context.Context) {
	for _, l := range a.abandoned {
		if a.store.freeLock(context.WithoutCancel(ctx), a.runner.aside, l) != nil {
			go a.store.retryFreeLock(l)
		}
	}
}

// freeLock releases l if begin happens to get its connection, and else marks it if it is still held.
func (s *Store) freeLock(ctx context.Context, begin Begin, l sessionLock) error {
	_, err := callIn(ctx, s.timeout, begin, func(ctx context.Context, tx Tx) (marked bool, err error) {
		var held bool
		err = scanRow(ctx, tx, "SELECT IF(RELEASE_LOCK(?), 0, IS_USED_LOCK(?) <=> ?)", []any{l.name, l.name, l.holder}, &held)
		if err != nil || !held {
			return false, err
		}
		return s.exec(ctx, tx, s.sql.complete, valuesOf(idemstore.Claim{ID: l.successor()}, true, nil, abandonedTTL))
	})
	return err
}

// retryFreeLock uses the store's pool, since the time limit of Begin may be what stands in the way.
func (s *Store) retryFreeLock(l sessionLock) {
	ctx, cancel := sqlcommon.Detach(context.Background())
	defer cancel()
	for attempt := 1; ; attempt++ {
		err := s.freeLock(ctx, s.standalone, l)
		if err == nil {
			return
		}
		if !backoff.Sleep(ctx, backoff.Exponential(attempt, 100*time.Millisecond, 5*time.Second)) {
			sqlcommon.Warn(ctx, s.logger, "sqlstore: a key may count as running until its connection is closed",
				"connection", l.holder, "lock", l.name, "error", err)
			return
		}
	}
}
