package sqltext

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func FuzzIsRead(f *testing.F) {
	for sql, want := range map[string]bool{
		"-- name: Get :one\nselect 1":                       true,
		"/* a\nb */ (SELECT 1) UNION (SELECT 2)":            true,
		"WITH a AS (SELECT 1 FOR UPDATE) SELECT updated":    true,
		"WITH a AS ( insert INTO t DEFAULT VALUES) TABLE a": false,
		"WITH a AS (SELECT 1) DELETE FROM t":                false,
		"-- SELECT\nUPDATE t SET a = 1":                     false,
		"":                                                  false,
	} {
		assert.Equal(f, want, IsRead(sql), sql)
		f.Add(sql)
	}
	f.Fuzz(func(t *testing.T, sql string) {
		assert.Equal(t, Verb(sql), Verb("-- a comment\n "+sql))
	})
}

func FuzzIsPostgresWrite(f *testing.F) {
	for want, statements := range map[bool][]string{
		true: {
			"-- name: Pay :exec\ninsert INTO t VALUES ($1)", `UPDATE"t" SET a = 1`, "/* it's */ DELETE FROM t", "MERGE INTO t", "CALL pay()", "TRUNCATE t",
			"WITH a AS ( -- it's new\n INSERT INTO t DEFAULT VALUES) TABLE a", "WITH a AS (SELECT $1, '\\') UPDATE t SET a = $2", "SET a = 1; DELETE FROM t",
		},
		false: {
			"", "begin", "SET a = 1", "SHOW a", "EXPLAIN UPDATE t SET a = 1", "WITH a AS (SELECT 1 FOR UPDATE) SELECT max(updated)", "SELECT 1 -- ; DELETE",
			`WITH a AS (SELECT '(update)', "(delete)") TABLE a`, `SELECT E'\'; DELETE'`, "SELECT $a$; DELETE $1 $a$",
		},
	} {
		for _, sql := range statements {
			assert.Equal(f, want, IsPostgresWrite(sql), sql)
			f.Add(sql)
		}
	}
	f.Fuzz(func(t *testing.T, sql string) {
		assert.Equal(t, IsPostgresWrite(sql), IsPostgresWrite("-- a comment\n"+sql))
		assert.True(t, IsPostgresWrite("SELECT 1; DELETE "+sql))
		assert.False(t, IsPostgresWrite("WITH a AS (SELECT '"+strings.ReplaceAll(sql, "'", "''")+"') TABLE a"))
	})
}
