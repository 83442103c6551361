// Package sqlcommon has the rules on which pgstore and sqlstore must agree: the table, its locks,
// the deletion of expired claims, which errors are retried, and what a failed transaction means.
//
// The two stores are modules that can be upgraded separately, so signatures here stay compatible.
package sqlcommon

import (
	"fmt"
	"slices"
	"strings"
)

// Table is the name of the claims table.
const Table = "idem_claims"

// Column describes a column of an existing claims table.
type Column struct {
	Name, Type string
	NotNull    bool
	HasDefault bool // an INSERT may leave it out, even if it is NOT NULL
	Unique     bool // a unique index has this column alone
	Indexed    bool // an index begins with this column
}

// Fields returns the destinations for scanning a row that describes a column.
func (c *Column) Fields() []any {
	return []any{&c.Name, &c.Type, &c.NotNull, &c.HasDefault, &c.Unique, &c.Indexed}
}

// ColumnTypes are the types of id, token, fingerprint, done, result and expires_at, as a
// database's catalog spells them.
type ColumnTypes [6]string

var columnNames = []string{"id", "token", "fingerprint", "done", "result", "expires_at"}

// CheckTable returns an error if claims can't be kept in a table with these columns, and warnings
// for differences that it may work with. Further columns are fine if an INSERT can omit them: a
// later release may have added them.
func CheckTable(columns []Column, types ColumnTypes) (warnings []string, err error) {
	var faults []string
	for _, name := range columnNames {
		if !slices.ContainsFunc(columns, func(c Column) bool { return c.Name == name }) {
			faults = append(faults, fmt.Sprintf("the column %s is missing", name))
		}
	}
	for _, c := range columns {
		i := slices.Index(columnNames, c.Name)
		if i >= 0 && !strings.EqualFold(c.Type, types[i]) {
			warnings = append(warnings, fmt.Sprintf("the column %s has the type %s instead of %s", c.Name, c.Type, types[i]))
		}
		switch {
		case i < 0 && c.NotNull && !c.HasDefault:
			faults = append(faults, fmt.Sprintf("the additional column %s is NOT NULL and has no default", c.Name))
		case c.Name == "id" && !c.Unique:
			faults = append(faults, "the column id is not the primary key")
		case c.Name == "result" && c.NotNull:
			faults = append(faults, "the column result doesn't allow NULL")
		case c.Name == "expires_at" && !c.Indexed:
			warnings = append(warnings, "the index on expires_at is missing, so each deletion of expired claims reads the whole table; "+
				"if PostgreSQL has it as invalid, REINDEX mends it")
		}
	}
	if len(faults) > 0 {
		return warnings, fmt.Errorf("the table differs from Schema: %s", strings.Join(faults, "; "))
	}
	return warnings, nil
}
