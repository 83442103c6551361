package sqlcommon

import (
	"crypto/sha256"
	"encoding/binary"
	"strings"

	"github.com/idem-go/idem/idemstore"
)

// PostgresSchema creates the claims table in the first schema of the search path.
const PostgresSchema = `
CREATE TABLE IF NOT EXISTS idem_claims (
	id          bytea       PRIMARY KEY, -- SHA-256 of what names the work
	token       bytea       NOT NULL,    -- tells the claim's holder from everyone else
	fingerprint bytea       NOT NULL,    -- SHA-256 of the request
	done        boolean     NOT NULL,    -- false: the work is running
	result      bytea,                   -- NULL: there is nothing to replay
	expires_at  timestamptz NOT NULL     -- by this server's clock
);
CREATE INDEX IF NOT EXISTS idem_claims_expires_at ON idem_claims (expires_at);
`

// PostgresTypes are the column types of [PostgresSchema].
var PostgresTypes = ColumnTypes{"bytea", "bytea", "bytea", "boolean", "bytea", "timestamp with time zone"}

// SQL for PostgreSQL. A store puts its table in the place of CLAIMS.
const (
	// PostgresColumns describes each [Column] of the table $1, and needs no privilege on it. The
	// indexes behind a view can't be seen, and are taken for granted.
	PostgresColumns = `SELECT attname::text, format_type(atttypid, NULL), attnotnull, atthasdef OR attidentity <> '',
		relkind = 'v' OR EXISTS (SELECT FROM pg_index WHERE indrelid = attrelid AND indkey[0] = attnum
			AND indisvalid AND indisunique AND indnkeyatts = 1 AND indpred IS NULL),
		relkind = 'v' OR EXISTS (SELECT FROM pg_index WHERE indrelid = attrelid AND indkey[0] = attnum AND indisvalid)
		FROM pg_attribute JOIN pg_class ON pg_class.oid = attrelid
		WHERE attrelid = to_regclass($1::text) AND attnum > 0 AND NOT attisdropped`

	// PostgresPathSchema returns the schema in which the search path finds the table, or else the
	// one in which it would be created.
	PostgresPathSchema = `SELECT coalesce((SELECT nspname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
		WHERE pg_class.oid = to_regclass('idem_claims')), current_schema(), 'public')::text`

	// PostgresMigrationLock waits for others who create the table: IF NOT EXISTS alone fails when
	// two sessions run it at the same time.
	PostgresMigrationLock = `SELECT pg_advisory_xact_lock(hashtext('idem_claims'))`

	// PostgresSchemaExists asks the catalog itself, since to_regnamespace may know only what was
	// there before the wait for the migration lock.
	PostgresSchemaExists = `SELECT EXISTS (SELECT FROM pg_namespace WHERE nspname = $1::name)`

	// PostgresIdleTimeout makes the server end the transaction after an idle minute, so that a
	// crashed host doesn't keep its claims. A session's own timeout counts, if it has one.
	PostgresIdleTimeout = `set_config('idle_in_transaction_session_timeout', coalesce(nullif(
		current_setting('idle_in_transaction_session_timeout'), '0'), '1min'), true)`

	// PostgresLimitIdle is the first statement of a transaction of the store's own. Without it, a frozen
	// process would keep that transaction's locks, and hold back VACUUM.
	PostgresLimitIdle = `SELECT ` + PostgresIdleTimeout

	// PostgresOldestExpired is the query of [SweepCursor.Advance], with the position as $1.
	PostgresOldestExpired = `SELECT (extract(epoch FROM coalesce(min(expires_at), now())) * 1000000)::bigint, count(*) > 0
		FROM (SELECT expires_at ` + postgresExpired + ` LIMIT 1) oldest`

	// PostgresSweepByAddress deletes at most [SweepSize] expired claims from the position $1 on, and
	// waits for no transaction. It doesn't read the primary key, which may be far larger than memory.
	// A ctid is unique only within a partition. IS TRUE keeps the planner from making a join of that.
	PostgresSweepByAddress = `WITH expired AS (SELECT tableoid, ctid ` + postgresExpired + ` LIMIT 1000 FOR UPDATE SKIP LOCKED)
		DELETE FROM CLAIMS WHERE ctid = ANY (ARRAY(SELECT ctid FROM expired)) AND ((tableoid, ctid) IN (TABLE expired)) IS TRUE`

	// PostgresSweepByID does the same for a view, which has no ctid.
	PostgresSweepByID = `DELETE FROM CLAIMS WHERE id IN (SELECT id ` + postgresExpired + ` LIMIT 1000 FOR UPDATE SKIP LOCKED)`

	// The subqueries hide the bounds from the planner, which would look for the index's first live
	// entry to estimate them.
	postgresExpired = `FROM CLAIMS WHERE expires_at BETWEEN (SELECT timestamptz 'epoch' + $1::bigint * interval '1 microsecond')
		AND (SELECT now()) ORDER BY expires_at`

	// PostgresSweep is used only by earlier releases of the stores.
	PostgresSweep = `DELETE FROM CLAIMS WHERE id IN (SELECT id FROM CLAIMS WHERE expires_at <= now()
		ORDER BY expires_at LIMIT 1000 FOR UPDATE SKIP LOCKED)`

	// PostgresPathLockSpace is the [LockSpace] of the table that the search path finds. The server
	// computes it, because each transaction may have a search path of its own.
	PostgresPathLockSpace = `('x' || left(encode(sha256(convert_to('"' || replace(
		(pg_identify_object_as_address('pg_class'::regclass, 'idem_claims'::regclass, 0)).object_names[1],
		'"', '""') || '"."idem_claims"', 'UTF8')), 'hex'), 16))::bit(64)::bigint`
)

// QuoteIdentifier quotes a name for PostgreSQL or SQLite. Like pgx, it drops zero bytes.
func QuoteIdentifier(name string) string {
	return `"` + strings.NewReplacer(`"`, `""`, "\x00", "").Replace(name) + `"`
}

// PostgresTable returns the quoted name of the claims table in a schema.
func PostgresTable(schema string) string {
	return QuoteIdentifier(schema) + "." + QuoteIdentifier(Table)
}

// LockSpace tells the advisory locks of one claims table from those of another. Replicas of
// different releases must compute the same keys.
type LockSpace int64

// NewLockSpace returns the LockSpace of the claims table in a schema.
func NewLockSpace(schema string) LockSpace {
	sum := sha256.Sum256([]byte(PostgresTable(schema)))
	return LockSpace(binary.BigEndian.Uint64(sum[:]))
}

// Key returns the key of the advisory lock under which id is claimed.
func (s LockSpace) Key(id idemstore.ID) int64 {
	return int64(s) ^ int64(binary.BigEndian.Uint64(id[:]))
}
