package sqlstore

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// statements are those of a Store. An expired claim counts as absent: the next one takes its row.
type statements struct {
	claim, renew, complete, release, forget, lookup, columns statement
	oldestExpired, sweep, sweepView                          statement
	begin, finish, verify                                    statement // of InTx
	first, firstBatch, countUnfinished                       statement
}

const expired = "idem_claims.expires_at <= NOW"

func (s *Store) compileAll() statements {
	const same = "idem_claims.token = NEW.token"
	d := s.dialect
	replace := func(condition string) string { return strings.ReplaceAll(d.replace, "CONDITION", condition) }
	return statements{
		claim:      s.compile(d.claim + replace(expired)),
		renew:      s.compile(d.insert + replace(expired+" OR "+same+" AND NOT idem_claims.done")),
		complete:   s.compile(d.insert + replace(expired+" OR "+same)),
		release:    s.compile("DELETE FROM CLAIMS WHERE id = @id AND token = @token AND NOT done" + onShard),
		forget:     s.compile("DELETE FROM CLAIMS WHERE id = @id AND expires_at > NOW" + onShard),
		lookup:     s.compile("SELECT token, fingerprint, done, result, REST FROM CLAIMS WHERE id = @id AND expires_at > NOW"),
		columns:    s.compile(d.columns),
		begin:      s.compile(cmp.Or(d.insertInTx, d.claim) + replace(expired) + d.afterBegin),
		finish:     s.compile(d.finish),
		verify:     s.compile(d.verify),
		first:      s.compile(cmp.Or(d.insertInTx, d.insert) + replace(expired)),
		firstBatch: s.compile(strings.ReplaceAll(d.firstBatch, "CONDITION", expired)),

		oldestExpired:   s.compile(d.oldestExpired),
		sweep:           s.compile(d.sweep),
		sweepView:       s.compile(d.sweepView),
		countUnfinished: s.compile(d.countUnfinished),
	}
}

const insertRow = `INSERT INTO CLAIMS (id, token, fingerprint, done, result, expires_at)
	VALUES (@id, @token, @fingerprint, @done, @result, UNTIL)`

const onConflict = ` ON CONFLICT (id) DO UPDATE SET token = excluded.token, fingerprint = excluded.fingerprint,
	done = excluded.done, result = excluded.result, expires_at = excluded.expires_at WHERE CONDITION`

// statement is a text with the names of its arguments, in their order.
type statement struct {
	text  string
	names []string
	keyed *statement // nil, or its form for a context with a shard's key
}

// values are a statement's arguments by name. One that is missing is NULL.
type values map[string]any

func (s statement) args(v values) []any {
	args := make([]any, len(s.names))
	for i, name := range s.names {
		args[i] = v[name]
	}
	return args
}

// bind returns the text and the arguments for the shard of ctx.
func (s statement) bind(ctx context.Context, v values) (text string, args []any) {
	if s.keyed != nil {
		if key := shardOf(ctx); key != nil {
			s, v["shard_key"] = *s.keyed, []byte(*key)
		}
	}
	return s.text, s.args(v)
}

var (
	argument  = regexp.MustCompile(`@@?\w+`)
	shardPart = regexp.MustCompile(`\{([^{}]*shard_key[^{}]*)\}`)
)

// compile turns a template into a statement. The parts in braces are sent only to Vitess, with a shard's key.
func (s *Store) compile(template string) statement {
	stmt := s.fill(shardPart.ReplaceAllString(template, ""))
	if s.isVitess() {
		keyed := s.fill(shardPart.ReplaceAllString(template, "$1"))
		stmt.keyed = &keyed
	}
	return stmt
}

// fill puts the dialect's words, its placeholders and the table into a template. The table
// comes last, so that nothing in the name of a schema is taken for one of the others.
func (s *Store) fill(template string) (stmt statement) {
	text := argument.ReplaceAllStringFunc(s.dialect.words.Replace(template), func(name string) string {
		if strings.HasPrefix(name, "@@") { // a system variable of MySQL
			return name
		}
		stmt.names = append(stmt.names, name[1:])
		if s.dialect.numbered {
			return fmt.Sprint("$", len(stmt.names))
		}
		return "?"
	})
	text = strings.ReplaceAll(text, "LOCKSPACE", postgresLockSpace(s.schema))
	stmt.text = strings.ReplaceAll(text, "CLAIMS", s.table)
	return stmt
}

func valuesOf(c idemstore.Claim, done bool, result []byte, ttl time.Duration) values {
	v := values{
		"id": c.ID[:], "token": c.Token[:], "fingerprint": c.Fingerprint[:], "done": done, "time": ttl.Microseconds(),
		"lock": sqlcommon.LockSpace(0).Key(c.ID), // the statement adds the table's LOCKSPACE
	}
	if result != nil { // some drivers take a nil slice for an empty one
		v["result"] = result
	}
	return v
}
