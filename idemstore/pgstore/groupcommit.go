package pgstore

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/batch"
)

const (
	// maxUngrouped spares a lone write the queue, its goroutine and the larger statement.
	maxUngrouped = 1

	// maxGroupSize keeps a group's advisory locks within the default of max_locks_per_transaction.
	maxGroupSize = 64

	// maxGroupsInFlight lets one group run while another waits for its commit, or on a dead
	// connection. Each one more makes the groups smaller.
	maxGroupsInFlight = 2

	// maxQueueTime is how long a write waits for earlier groups if the pool has spare connections.
	// A guard gives a call 500 ms, which must be left for its own commit.
	maxQueueTime = 50 * time.Millisecond

	// reservedConns are kept from groups: for a lone write, and for lookups while writes hang.
	reservedConns = maxUngrouped + 1

	lockNotAvailable = "55P03" // the SQLSTATE of lock_timeout
)

// groupSQL does what the statements claim and complete do, for many rows, and returns the IDs that it
// wrote. It gives up on a locked row, which must not hold up the others. SKIP LOCKED would not do: it
// doesn't see a row whose INSERT is uncommitted.
const groupSQL = `INSERT INTO CLAIMS AS c (id, token, fingerprint, done, result, expires_at)
	SELECT id, token, fingerprint, done, NULL, clock_timestamp() + ttl * interval '1 microsecond'
	FROM unnest($1::bytea[], $2::bytea[], $3::bytea[], $4::boolean[], $5::bigint[], $6::bigint[])
		AS w (id, token, fingerprint, done, ttl, lock_key)
	WHERE (SELECT set_config('lock_timeout', '10ms', true)) IS NOT NULL
		AND CASE WHEN done THEN true ELSE pg_try_advisory_xact_lock(lock_key) END
	ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
		done = excluded.done, result = excluded.result, expires_at = excluded.expires_at
	WHERE c.expires_at <= clock_timestamp() OR excluded.done AND c.token = excluded.token
	RETURNING id`

// groupOutcome is what a group did with one of its writes.
type groupOutcome int

const (
	groupLeftOut groupOutcome = iota // its caller has gone, or an earlier write of the group has its ID
	groupRefused                     // the claim is another's
	groupWritten
)

// queuedWrite is a write that waits for its group.
type queuedWrite struct {
	ctx   context.Context
	write claimWrite
	leave *time.Timer // moves the write to the overflow; nil if it stays in its queue
}

// take keeps the write from moving to the overflow, and reports false if it is too late for that.
func (q queuedWrite) take() bool { return q.leave == nil || q.leave.Stop() }

// groupCommitter lets concurrent claims and completions share a statement, and so a commit. Writes
// gather only while earlier groups are in flight, and none returns before its commit.
type groupCommitter struct {
	store    *Store
	sql      string
	batcher  *batch.Batcher[queuedWrite, groupOutcome]
	overflow *batch.Batcher[queuedWrite, groupOutcome] // nil if the pool has no spare connections
	writing  atomic.Int64                              // concurrent calls of write
	warnings backoff.Throttle
}

// newGroupCommitter returns nil if the pool prepares a connection for each caller, with a tenant's
// role say. Such callers can't share one.
func newGroupCommitter(s *Store) *groupCommitter {
	if cfg := s.pool.Config(); cfg.PrepareConn != nil || cfg.BeforeAcquire != nil { //nolint:staticcheck // deprecated, but in use
		return nil
	}
	g := &groupCommitter{store: s, sql: strings.ReplaceAll(groupSQL, "CLAIMS", s.table)}
	g.batcher = batch.New(batch.Limits{Size: maxGroupSize, InFlight: maxGroupsInFlight}, g.send)
	if spare := int(s.conns) - maxGroupsInFlight - reservedConns; spare > 0 {
		g.overflow = batch.New(batch.Limits{Size: maxGroupSize, InFlight: spare}, g.send)
	}
	return g
}

// write reports whether w was written. If its group fails, w is repeated alone, as every step of a
// Store may be. So an error, or the wait for a locked row, stays with the write that causes it.
func (g *groupCommitter) write(ctx context.Context, w claimWrite) (bool, error) {
	concurrent := g.writing.Add(1)
	defer g.writing.Add(-1)
	if concurrent <= maxUngrouped {
		return g.store.writeAlone(ctx, w)
	}
	outcome, groupErr := g.writeInGroup(ctx, w)
	if groupErr == nil && outcome != groupLeftOut {
		return outcome == groupWritten, nil
	}
	written, err := g.store.writeAlone(ctx, w)
	if err == nil && isUnexpected(groupErr) && g.warnings.Allow(time.Minute) {
		sqlcommon.Warn(ctx, g.store.logger, "pgstore: a group of claims failed, so they were written one by one",
			"table", g.store.table, "error", groupErr)
	}
	return written, err
}

// writeInGroup queues w for the next group. If the groups in flight stall, on a slow commit or a
// dead connection, w overtakes them in a group on a spare connection.
func (g *groupCommitter) writeInGroup(ctx context.Context, w claimWrite) (groupOutcome, error) {
	if g.overflow == nil {
		return g.batcher.Do(ctx, queuedWrite{ctx: ctx, write: w})
	}
	queueCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	leave := time.AfterFunc(maxQueueTime, cancel)
	defer leave.Stop()
	outcome, err := g.batcher.Do(queueCtx, queuedWrite{ctx: ctx, write: w, leave: leave})
	if leftQueue := queueCtx.Err() != nil && ctx.Err() == nil; leftQueue {
		return g.overflow.Do(ctx, queuedWrite{ctx: ctx, write: w})
	}
	return outcome, err
}

// isUnexpected tells a group's error from those that contention and lost connections cause.
func isUnexpected(err error) bool {
	return err != nil && sqlState(err) != lockNotAvailable && !sqlcommon.IsConflict(err) &&
		!sqlcommon.IsUnreachable(err) && !sqlcommon.IsReadOnly(err)
}

// send writes one group.
func (g *groupCommitter) send(ctx context.Context, queued []queuedWrite) ([]batch.Result[groupOutcome], error) {
	taken := make([]bool, len(queued))
	for i, q := range queued {
		taken[i] = q.take()
	}
	// The connection comes first, so that nothing is written for a caller that gave up waiting for it.
	conn, err := g.store.pool.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Release()

	results := make([]batch.Result[groupOutcome], len(queued))
	positions := make(map[idemstore.ID]int, len(queued))
	for i, q := range queued {
		// A statement can't write a row twice.
		if _, repeated := positions[q.write.claim.ID]; !repeated && taken[i] && q.ctx.Err() == nil {
			positions[q.write.claim.ID] = i
			results[i].Value = groupRefused
		}
	}
	// Groups that lock their rows in the same order can't deadlock.
	writes := make([]claimWrite, 0, len(positions))
	for _, id := range slices.SortedFunc(maps.Keys(positions), compareIDs) {
		writes = append(writes, queued[positions[id]].write)
	}
	written, err := g.exec(ctx, conn, writes)
	if err != nil {
		return nil, err
	}
	for _, id := range written {
		results[positions[idemstore.ID(id)]].Value = groupWritten
	}
	return results, nil
}

func compareIDs(a, b idemstore.ID) int { return bytes.Compare(a[:], b[:]) }

// exec runs groupSQL, and returns the written IDs once they are committed.
func (g *groupCommitter) exec(ctx context.Context, conn *pgxpool.Conn, writes []claimWrite) ([][]byte, error) {
	n := len(writes)
	ids, tokens, fingerprints := make([][]byte, n), make([][]byte, n), make([][]byte, n)
	done, ttls, lockKeys := make([]bool, n), make([]int64, n), make([]int64, n)
	for i := range writes {
		w := &writes[i]
		ids[i], tokens[i], fingerprints[i] = w.claim.ID[:], w.claim.Token[:], w.claim.Fingerprint[:]
		done[i], ttls[i], lockKeys[i] = w.done, w.ttl.Microseconds(), g.store.locks.Key(w.claim.ID)
	}
	rows, err := conn.Query(ctx, g.sql, ids, tokens, fingerprints, done, ttls, lockKeys)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[[]byte])
}
