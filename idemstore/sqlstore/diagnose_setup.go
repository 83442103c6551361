package sqlstore

import (
	"context"
	"database/sql"
	"fmt"
	"slices"

	"github.com/idem-go/idem/idemstore"
)

// setupCheck finds a fault that the statements of a probe don't run into, since they touch no row.
// It only reads. A trial INSERT would use up a seq, wait for locks, and stay in a MyISAM table.
type setupCheck struct {
	kind   idemstore.FindingKind
	tables []string // nil: all
	// queries has, by dialect, a query with a row for each fault: a detail for the problem, and
	// whether the store is sure to fail. A set-up that may work gets only a warning.
	queries      map[string]string
	problem, fix string
}

const (
	pgIsTable    = "c.oid = to_regclass(@qualified::text)"
	mysqlIsTable = "table_schema = COALESCE(NULLIF(@schema, ''), DATABASE()) AND table_name = @table"

	// leftOut is true of the columns that Enqueue, or the insert of a lease, leaves to the database.
	leftOut = `NOT IN ('outbox', 'id', 'topic', 'msg_key', 'headers', 'body', 'size', 'lane', 'created_at', 'token', 'expires_at')`
)

var setupChecks = []setupCheck{galeraCheck, {
	kind: idemstore.FindingSchema,
	queries: map[string]string{
		"PostgreSQL": `SELECT 'is UNLOGGED', false FROM pg_class c WHERE relpersistence = 'u' AND ` + pgIsTable,
		"MySQL": `SELECT CONCAT('has the engine ', engine), false FROM information_schema.tables JOIN information_schema.engines USING (engine)
			WHERE transactions = 'NO' AND ` + mysqlIsTable,
	},
	problem: "the table %s, so a crash or a rollback loses or repeats work",
	fix:     "ALTER TABLE with SET LOGGED on PostgreSQL, or with ENGINE = InnoDB on MySQL",
}, {
	kind: idemstore.FindingSchema,
	queries: map[string]string{"PostgreSQL": `SELECT floor(100 * share)::text, true FROM pg_partitioned_table JOIN pg_class c ON c.oid = partrelid,
		LATERAL (SELECT round(coalesce(sum(1.0 / substring(pg_get_expr(p.relpartbound, p.oid) FROM 'modulus ([0-9]+)')::int), 0), 9) AS share
			FROM pg_inherits JOIN pg_class p ON p.oid = inhrelid WHERE inhparent = c.oid) partitions
		WHERE partstrat = 'h' AND share < 1 AND ` + pgIsTable},
	problem: "its hash partitions take only %s %% of the rows",
	fix:     "CREATE TABLE with PARTITION OF for each missing remainder",
}, {
	kind:   idemstore.FindingSchema,
	tables: []string{claimsTable.name, leasesTable.name},
	// ON CONFLICT names the id of a claim, and no key of a lease. A relay whose lease has a row inserts none.
	queries: map[string]string{"PostgreSQL": `SELECT conname::text, relname = 'idem_claims' FROM pg_constraint JOIN pg_class c ON c.oid = conrelid
		WHERE contype IN ('p', 'u') AND condeferrable AND ` + pgIsTable + `
		AND (relname <> 'idem_claims' OR conkey = ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = c.oid AND attname = 'id'))`},
	problem: "the key %s is DEFERRABLE, so idem can't insert a row",
	fix:     "drop the constraint, and add it without DEFERRABLE",
}, {
	kind: idemstore.FindingPermission,
	queries: map[string]string{"PostgreSQL": `SELECT current_user::text, true FROM pg_class c WHERE ` + pgIsTable + `
		AND row_security_active(c.oid) AND NOT EXISTS (SELECT FROM pg_policy, unnest(polroles) role
			WHERE polrelid = c.oid AND polpermissive AND CASE WHEN role = 0 THEN true ELSE pg_has_role(role, 'USAGE') END)`},
	problem: "row security is on, and no policy lets %s read or write a row",
	fix:     "CREATE POLICY for this user, or ALTER TABLE with DISABLE ROW LEVEL SECURITY",
}, {
	kind:   idemstore.FindingSchema,
	tables: []string{messagesTable.name, leasesTable.name},
	// A trigger may fill the column. MySQL may hide its triggers, but MariaDB refuses the probe too.
	// For a join with the tables, MariaDB would open those of all databases.
	queries: map[string]string{
		"PostgreSQL": `SELECT attname::text, NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal)
			FROM pg_attribute JOIN pg_class c ON c.oid = attrelid JOIN pg_type t ON t.oid = atttypid
			WHERE ` + pgIsTable + ` AND relkind IN ('r', 'p') AND attnum > 0 AND NOT attisdropped AND attname ` + leftOut + `
			AND (attnotnull OR attname = 'seq') AND NOT atthasdef AND attidentity = '' AND typdefault IS NULL`,
		"MySQL": `SELECT column_name, false FROM information_schema.columns WHERE ` + mysqlIsTable + ` AND column_name ` + leftOut + `
			AND (SELECT table_type FROM information_schema.tables WHERE ` + mysqlIsTable + `) = 'BASE TABLE'
			AND is_nullable = 'NO' AND column_default IS NULL AND extra = '' AND data_type <> 'enum'`,
		"SQLite": `SELECT name, "notnull" FROM pragma_table_info(@table, NULLIF(@schema, '')) WHERE name ` + leftOut + `
			AND ("notnull" OR name = 'seq') AND dflt_value IS NULL AND NOT (pk = 1 AND upper(type) = 'INTEGER')`,
	},
	problem: "the column %s needs a value, but has no default or identity, and idem doesn't write it",
	fix:     `give it a default, or alter the table to match what "idem schema outbox" prints`,
}, {
	kind:   idemstore.FindingSchema,
	tables: []string{messagesTable.name},
	queries: map[string]string{"PostgreSQL": `SELECT seqcache::text, false FROM pg_sequence
		WHERE seqcache > 1 AND seqrelid = to_regclass(pg_get_serial_sequence(@qualified::text, 'seq'))`},
	problem: "the sequence of seq has CACHE %s, so messages of one key are published out of order",
	fix:     "ALTER SEQUENCE with CACHE 1",
}, {
	kind:   idemstore.FindingCopies,
	tables: []string{messagesTable.name},
	// A table without privileges is another service's. MySQL hides those.
	queries: map[string]string{
		"PostgreSQL": `SELECT min(nspname::text), false FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
			WHERE @schema::text = '' AND relname = 'idem_outbox' AND relkind IN ('r', 'p') AND NOT ` + pgIsTable + `
			AND has_table_privilege(c.oid, 'INSERT') HAVING count(*) > 0`,
		"MySQL": `SELECT MIN(table_schema), false FROM information_schema.tables
			WHERE @schema = '' AND table_name = 'idem_outbox' AND table_schema <> DATABASE() HAVING COUNT(*) > 0`,
	},
	problem: "other schemas have the table too, such as %q, and work that switches to one enqueues there, where no relay may read",
	fix:     "give the service WithSchema, and this command --schema; check each copy with --schema too",
}, {
	kind:    idemstore.FindingSetting,
	tables:  []string{claimsTable.name},
	queries: map[string]string{"MySQL": `SELECT @@binlog_format, false FROM DUAL WHERE @@log_bin AND @@sql_log_bin AND @@binlog_format = 'STATEMENT'`},
	problem: "binlog_format is %s, with which the server refuses to delete expired claims",
	fix:     "set binlog_format to ROW or MIXED",
}, {
	kind:   idemstore.FindingSetting,
	tables: []string{messagesTable.name},
	queries: map[string]string{"PostgreSQL": `SELECT current_setting('plan_cache_mode'), false
		WHERE current_setting('plan_cache_mode') = 'force_generic_plan'`},
	problem: "plan_cache_mode is %s, which makes the relay's queries slow, so messages are published late",
	fix:     "set plan_cache_mode to auto for the relay, in its URL or with ALTER ROLE",
}, {
	kind:   idemstore.FindingExpired,
	tables: []string{claimsTable.name},
	// The bound ends the scan before the index entries of the claims that were deleted since.
	queries: map[string]string{
		"PostgreSQL": `SELECT extract(day FROM now() - expires_at)::text, false FROM CLAIMS
			WHERE expires_at < (SELECT now() - interval '1 day') ORDER BY expires_at LIMIT 1`,
		"MySQL":  `SELECT TIMESTAMPDIFF(DAY, expires_at, NOW), false FROM CLAIMS WHERE expires_at < NOW - INTERVAL 1 DAY ORDER BY expires_at LIMIT 1`,
		"SQLite": `SELECT (NOW - expires_at) / 86400000, false FROM CLAIMS WHERE expires_at < NOW - 86400000 ORDER BY expires_at LIMIT 1`,
	},
	problem: "expired claims aren't deleted: the oldest expired %s d ago",
	fix:     `nothing, if few claims are written, since writes trigger the deletion; else look for "expired claims can't be deleted" in the log`,
}}

func (s *Store) diagnoseSetup(tables ...probedTable) diagnosis {
	return func(ctx context.Context, found *findings) error {
		if found.hasBrokenTable() {
			return nil
		}
		mayLackIndex := found.has(idemstore.FindingSchema) // then finding the oldest claim reads all
		for _, t := range tables {
			for _, check := range slices.Concat(setupChecks, durabilityChecks) {
				applies := check.tables == nil || slices.Contains(check.tables, t.name)
				if applies && (check.kind != idemstore.FindingExpired || !mayLackIndex) {
					s.runCheck(ctx, check, t.name, found)
				}
			}
		}
		return ctx.Err()
	}
}

// runCheck only warns of its own failure: a compatible server may have other catalogs.
func (s *Store) runCheck(ctx context.Context, check setupCheck, table string, found *findings) {
	query, ok := check.queries[s.dialect.name]
	if !ok {
		return
	}
	stmt, qualified := s.compile(query), s.qualify(table)
	err := scanRows(ctx, s.db, stmt.text, stmt.args(values{"schema": s.schema, "table": table, "qualified": qualified}), func(rows *sql.Rows) error {
		var detail string
		var fails bool
		if err := rows.Scan(&detail, &fails); err != nil {
			return err
		}
		found.add(idemstore.Finding{Kind: check.kind, Warning: !fails, Problem: qualified + ": " + fmt.Sprintf(check.problem, detail), Fix: check.fix})
		return nil
	})
	if err != nil {
		found.addUnchecked(qualified, err)
	}
}

func (f *findings) addUnchecked(table string, err error) {
	f.add(idemstore.Finding{
		Kind: idemstore.FindingUnchecked, Warning: true,
		Problem: fmt.Sprintf("%s: a check of the set-up has failed: %v", table, err),
		Fix:     `compare the table with what "idem schema" prints`,
	})
}

// hasBrokenTable reports whether the tables may not be readable.
func (f findings) hasBrokenTable() bool {
	return slices.ContainsFunc(f, func(f idemstore.Finding) bool { return !f.Warning && f.Kind != idemstore.FindingNoRelay })
}
