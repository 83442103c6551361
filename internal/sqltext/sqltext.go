// Package sqltext guesses from a statement's text whether it writes. Other modules import it, so its
// API is frozen.
package sqltext

import (
	"regexp"
	"strings"
)

var (
	firstWord    = regexp.MustCompile(`^(?:\s+|\(|--[^\n]*\n|/\*(?s:.*?)\*/)*([A-Za-z]*)`)
	writingWords = regexp.MustCompile(`(?i)[()]\s*(INSERT|UPDATE|DELETE|MERGE)\b`)
)

// Verb returns the statement's first word in upper case. It skips comments, such as sqlc's.
func Verb(sql string) string { return strings.ToUpper(firstWord.FindStringSubmatch(sql)[1]) }

// IsRead reports whether sql is a SELECT, or a WITH in which no statement writes. It can't see the
// writes of a function.
func IsRead(sql string) bool {
	verb := Verb(sql)
	return verb == "SELECT" || verb == "WITH" && !writingWords.MatchString(sql)
}

// postgresText matches PostgreSQL's comments, strings and quoted names, though not nested ones.
var postgresText = regexp.MustCompile(`(?s)--[^\n]*|/\*.*?\*/|\b[eE]'(?:\\.|''|[^'\\])*'|'[^']*'|"[^"]*"|\$(?:[A-Za-z_]\w*)?\$.*?\$(?:[A-Za-z_]\w*)?\$`)

// IsPostgresWrite reports whether any statement in sql changes rows or calls a procedure. A statement such as SET
// is neither a read nor a write.
func IsPostgresWrite(sql string) bool {
	if Verb(sql) == "WITH" || strings.Contains(strings.TrimRight(sql, "; \t\r\n"), ";") { // or else the first word decides
		sql = postgresText.ReplaceAllLiteralString(sql, " ")
	}
	for statement := range strings.SplitSeq(sql, ";") {
		switch Verb(statement) {
		case "INSERT", "UPDATE", "DELETE", "MERGE", "CALL", "TRUNCATE":
			return true
		case "WITH":
			if writingWords.MatchString(statement) {
				return true
			}
		}
	}
	return false
}
