package sqltext

import (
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
