package sqlcommon

import (
	"context"
	"log/slog"
)

// Citus commits work on one worker in one phase, and the coordinator's local tables afterwards. So the
// work can commit without its claim or its messages. A write to any table that Citus manages forces two
// phases, and the manual's triggers, whose function is idem_two_phase, make such a write.

// CitusFault is what is wrong with one of idem's tables under Citus. It is empty on plain PostgreSQL.
type CitusFault string

// The faults.
const (
	CitusManaged  CitusFault = "managed"   // the table isn't a plain local one
	CitusOnePhase CitusFault = "one phase" // it has no trigger that forces two phases, or that one's table isn't managed
)

// PostgresCitusFault returns the [CitusFault] of the table $2 in the schema $1, or in the search path
// if $1 is empty. It always has a row, and needs no privilege. Citus marks each table that it manages
// with a trigger whose function is citus_truncate_trigger. The bit 4 of tgtype stands for INSERT.
const PostgresCitusFault = `WITH marked AS (SELECT tgrelid FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid
		WHERE proname = 'citus_truncate_trigger')
	SELECT coalesce((SELECT CASE
			WHEN c.oid IN (TABLE marked) THEN '` + string(CitusManaged) + `'
			WHEN EXISTS (TABLE marked) AND NOT EXISTS (SELECT FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid
				WHERE tgrelid = c.oid AND proname = 'idem_two_phase' AND tgenabled IN ('O', 'A') AND tgtype & 4 <> 0
				AND EXISTS (SELECT FROM marked JOIN pg_class m ON m.oid = marked.tgrelid WHERE m.relname = 'idem_two_phase'))
			THEN '` + string(CitusOnePhase) + `' END
		FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relname = $2::name
		AND CASE WHEN $1::text = '' THEN pg_table_is_visible(c.oid) ELSE nspname = $1::text::name END), '')`

const citusManual = "https://github.com/idem-go/idem/blob/main/docs/clusters.md#citus"

// Of returns f if it is a fault of that table. Only the claims must be local: an outbox that Citus manages works.
func (f CitusFault) Of(table string) CitusFault {
	if f == CitusManaged && table != Table {
		return ""
	}
	return f
}

// Explain returns the problem and its fix, for a log line or a finding.
func (f CitusFault) Explain() (problem, fix string) {
	if f == CitusManaged {
		return "Citus manages the table, but claims work only in a local one",
			"make it local with undistribute_table, or move it out of a distributed schema with ALTER TABLE … SET SCHEMA: see " + citusManual
	}
	return "Citus can commit work without its claim or its events, so work can run twice and events can be lost",
		"give the table an enabled trigger with the function idem_two_phase, whose table is in Citus's metadata: see " + citusManual
}

// WarnOfCitus logs the result of [PostgresCitusFault] for a Migrate. store is the name of the package.
// The query's failure is only a warning too, since a compatible server may have other catalogs.
func WarnOfCitus(ctx context.Context, logger *slog.Logger, store, table string, fault CitusFault, err error) {
	switch {
	case err != nil:
		Warn(ctx, logger, store+": the check for Citus has failed", "table", table, "error", err)
	case fault != "":
		problem, fix := fault.Explain()
		Warn(ctx, logger, store+": "+problem, "table", table, "hint", fix)
	}
}
