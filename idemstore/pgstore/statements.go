package pgstore

import (
	"errors"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// statements are those of one table. A claim whose time is over counts as absent: the
// next one takes its row.
type statements struct {
	claim, renew, complete, release, forget, lookup string // of a Store
	oldestExpired, sweep, sweepByID                 string
	begin, finish, verify, countUnfinished          string // of InTx
	first, firstBatch                               string // of First
}

// microsLeft is a number, since the text of an interval depends on the session's IntervalStyle.
const microsLeft = `(extract(epoch FROM expires_at - clock_timestamp()) * 1000000)::bigint`

func statementsFor(table string) statements {
	const (
		values = `INSERT INTO CLAIMS AS c (id, token, fingerprint, done, result, expires_at)
			SELECT $1::bytea, $2::bytea, $3::bytea, $4::boolean, $5::bytea, clock_timestamp() + $6::interval`
		// The lock keeps a claim from waiting for a transaction that has the same one and
		// hasn't ended.
		unlocked = ` WHERE pg_try_advisory_xact_lock($7)`
		replace  = ` ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
			done = excluded.done, result = excluded.result, expires_at = excluded.expires_at
			WHERE c.expires_at <= clock_timestamp()`
	)
	with := func(sql string) string { return strings.ReplaceAll(sql, "CLAIMS", table) }
	return statements{
		claim:    with(values + unlocked + replace),
		renew:    with(values + replace + ` OR c.token = excluded.token AND NOT c.done`),
		complete: with(values + replace + ` OR c.token = excluded.token`),
		release:  with(`DELETE FROM CLAIMS WHERE id = $1 AND token = $2 AND NOT done`),
		forget:   with(`DELETE FROM CLAIMS WHERE id = $1 AND expires_at > clock_timestamp()`),
		lookup: with(`SELECT token, fingerprint, done, result, ` + microsLeft + `
			FROM CLAIMS WHERE id = $1 AND expires_at > clock_timestamp()`),
		oldestExpired: with(sqlcommon.PostgresOldestExpired),
		sweep:         with(sqlcommon.PostgresSweepByAddress),
		sweepByID:     with(sqlcommon.PostgresSweepByID),
		begin:         with(values + unlocked + replace + ` RETURNING ctid, ` + sqlcommon.PostgresIdleTimeout),
		// By ctid, since requests that look for their claims by id abort one another
		// where they are SERIALIZABLE. It fails if the claim isn't there.
		finish: with(`WITH claim AS (UPDATE CLAIMS SET result = $1 WHERE ctid = $2 AND token = $3 RETURNING 1)
			SELECT 1 / count(*) FROM claim`),
		verify:          with(`SELECT 1 / count(*) FROM CLAIMS WHERE ctid = $1 AND token = $2`),
		countUnfinished: with(sqlcommon.PostgresCountUnfinished),
		first:           with(values + replace),
		firstBatch:      with(sqlcommon.PostgresFirstBatch),
	}
}

func writeArgs(c idemstore.Claim, done bool, result []byte, ttl time.Duration) []any {
	return []any{c.ID[:], c.Token[:], c.Fingerprint[:], done, result, ttl}
}

// scanRecord reads the row of the look-up.
func scanRecord(id idemstore.ID, row pgx.Row) (rec idemstore.Record, found bool, err error) {
	var token, fingerprint []byte
	var left int64
	err = row.Scan(&token, &fingerprint, &rec.Done, &rec.Result, &left)
	if errors.Is(err, pgx.ErrNoRows) {
		return idemstore.Record{}, false, nil
	}
	rec.ID, rec.Left = id, time.Duration(left)*time.Microsecond
	copy(rec.Token[:], token)
	copy(rec.Fingerprint[:], fingerprint)
	return rec, err == nil, err
}
