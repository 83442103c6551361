package sqloutbox

import "regexp"

// Vitess is MySQL, for a pool that reaches only one shard.
var Vitess = func() *Dialect {
	d := *MySQL
	// A Reshard compares the collations of the columns as text, and fails if they are only the table's.
	d.Schema = regexp.MustCompile(`(varchar\(\d+\)) +`).ReplaceAllString(d.Schema, "$1 CHARACTER SET utf8mb4 COLLATE utf8mb4_bin ")
	// Vitess turns MySQL's statement into one for a single table, which can't have FORCE INDEX.
	d.macros = mysqlMacros("DELETE /*+ INDEX(idem_outbox PRIMARY) */ FROM {idem_outbox}")
	d.maxRows = 10_000
	return &d
}()
