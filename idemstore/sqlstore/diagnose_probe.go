package sqlstore

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// probedTable is a table as a diagnosis knows it.
type probedTable struct {
	name        string
	part        string   // the argument of idem schema and idem migrate
	columns     []string // that the store writes
	needsDelete bool
}

var (
	claimsTable = probedTable{sqlcommon.Table, "claims",
		[]string{"id", "token", "fingerprint", "done", "result", "expires_at"}, true}
	messagesTable = probedTable{"idem_outbox", "outbox",
		[]string{"outbox", "id", "topic", "msg_key", "headers", "body", "size", "lane", "created_at", "state", "attempts", "retry_at", "last_error"}, true}
	leasesTable = probedTable{"idem_outbox_leases", "outbox", []string{"outbox", "token", "expires_at"}, false}
)

// probe sends each kind of statement that the table needs, with a condition that no row meets. That
// asks the server itself, which knows about roles, wildcards in grants and read-only settings.
func (s *Store) probe(ctx context.Context, t probedTable, found *findings) error {
	if managed := s.diagnoseCitus(ctx, t.name, found); managed {
		return nil // Citus may refuse the statements, and that error would hide the finding
	}
	table, columns := s.qualify(t.name), strings.Join(t.columns, ", ")
	nulls := strings.Join(slices.Repeat([]string{"NULL"}, len(t.columns)), ", ")
	statements := []string{
		"SELECT " + columns + " FROM " + table,
		"INSERT INTO " + table + " (" + columns + ") SELECT " + nulls + " FROM (SELECT 1) one",
		"UPDATE " + table + " SET " + t.columns[len(t.columns)-1] + " = NULL",
	}
	if t.needsDelete {
		statements = append(statements, "DELETE FROM "+table)
	}
	for _, statement := range statements {
		privilege, _, _ := strings.Cut(statement, " ")
		switch err := s.execAndRollBack(ctx, statement+" WHERE 1 = 0"); {
		case err == nil:
		case strings.Contains(err.Error(), "idem_two_phase"):
			found.add(twoPhaseFinding(table, err))
			return nil
		case s.dialect.isMissingTable(err), sqlcommon.MySQLNumber(err) == mysqlNoSuchDatabase:
			found.add(s.noTableFinding(t))
			return nil
		case isMissingColumn(err), sqlcommon.MySQLNumber(err) == mysqlNoDefault:
			found.add(s.schemaFinding(t, err.Error()))
			return nil
		case isDenied(err):
			found.add(idemstore.Finding{
				Kind:    idemstore.FindingPermission,
				Problem: fmt.Sprintf("%s is refused: %v", privilege, err),
				Fix:     fmt.Sprintf("GRANT %s ON %s to this user, who also needs access to the schema", privilege, table),
			})
		case sqlcommon.IsReadOnly(err), strings.Contains(err.Error(), "readonly database"): // SQLite
			found.add(readOnlyFinding)
		default:
			return err
		}
	}
	return nil
}

// execAndRollBack undoes what a trigger of the statement may write.
func (s *Store) execAndRollBack(ctx context.Context, statement string) error {
	tx, err := s.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	return execScript(ctx, tx, append(slices.Clone(s.dialect.limitIdle), statement)...)
}

const (
	pgNoPrivilege     = "42501"
	pgUndefinedColumn = "42703"

	mysqlDatabaseDenied = 1044
	mysqlNoSuchDatabase = 1049
	mysqlNoSuchColumn   = 1054
	mysqlTableDenied    = 1142
	mysqlColumnDenied   = 1143
	mysqlNoDefault      = 1364
)

func isDenied(err error) bool {
	return sqlcommon.SQLState(err) == pgNoPrivilege ||
		slices.Contains([]int{mysqlDatabaseDenied, mysqlTableDenied, mysqlColumnDenied}, sqlcommon.MySQLNumber(err))
}

func isMissingColumn(err error) bool {
	return sqlcommon.SQLState(err) == pgUndefinedColumn || sqlcommon.MySQLNumber(err) == mysqlNoSuchColumn ||
		strings.Contains(err.Error(), "no such column") // SQLite
}
