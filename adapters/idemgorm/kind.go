package idemgorm

import (
	"slices"
	"strings"

	"gorm.io/gorm"
	"gorm.io/gorm/clause"

	"github.com/idem-go/idem/internal/sqltext"
)

// kind is what a statement may do.
type kind struct {
	writes  bool
	updates bool // it changes rows that exist
	locks   bool // it locks what it reads
	wrapped bool // GORM is about to begin its default transaction around it
}

func createKind(orm *gorm.DB) kind {
	conflict, isUpsert := orm.Statement.Clauses["ON CONFLICT"].Expression.(clause.OnConflict)
	return kind{writes: true, updates: isUpsert && !conflict.DoNothing, wrapped: !orm.SkipDefaultTransaction}
}

func updateKind(orm *gorm.DB) kind {
	return kind{writes: true, updates: true, wrapped: !orm.SkipDefaultTransaction}
}

func queryKind(orm *gorm.DB) kind {
	if raw := orm.Statement.SQL.String(); raw != "" {
		return rawQueryKind(raw)
	}
	_, locks := orm.Statement.Clauses["FOR"]
	return kind{locks: locks}
}

// rawQueryKind takes raw SQL for a write unless it is plainly a read, since it may have a RETURNING.
func rawQueryKind(raw string) kind {
	writes := !sqltext.IsRead(raw)
	return kind{writes: writes, updates: writes, locks: true}
}

func execKind(orm *gorm.DB) kind { return rawExecKind(orm.Statement.SQL.String()) }

func rawExecKind(raw string) kind {
	if beginsWith(raw, "SAVEPOINT") || beginsWith(raw, "ROLLBACK") || beginsWith(raw, "RELEASE") {
		return kind{}
	}
	return kind{writes: true, updates: !beginsWith(raw, "INSERT") || strings.Contains(strings.ToUpper(raw), "UPDATE "), locks: true}
}

// endsTransaction reports whether query is a BEGIN, a COMMIT or a ROLLBACK of the whole transaction, in any spelling.
func endsTransaction(query string) bool {
	verbs := []string{"BEGIN", "START TRANSACTION", "COMMIT", "END", "ROLLBACK", "ABORT"}
	if !slices.ContainsFunc(verbs, func(verb string) bool { return beginsWith(query, verb) }) {
		return false
	}
	words := strings.Fields(strings.ToUpper(query))
	return !slices.Contains(words, "TO") && !slices.Contains(words, "ATOMIC") // a savepoint, or MariaDB's compound statement
}

func beginsWith(query, keyword string) bool {
	query = strings.TrimSpace(query)
	return len(query) >= len(keyword) && strings.EqualFold(query[:len(keyword)], keyword)
}

// savepointName returns the name with which a SAVEPOINT or a ROLLBACK TO ends.
func savepointName(query string) string {
	words := strings.Fields(strings.TrimRight(query, "; \t\n"))
	return strings.ToLower(words[len(words)-1])
}
