package pgstore

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/idem-go/idem/internal/ctxvalue"
	"github.com/idem-go/idem/internal/sqltext"
)

// effect is what a statement has done to rows.
type effect int

const (
	effectRead effect = iota
	effectWrite
	effectUpdate
)

// effectOf takes a SELECT for a read, even if it calls a function that writes.
func effectOf(tag pgconn.CommandTag, sql string) effect {
	switch verb, _, _ := strings.Cut(tag.String(), " "); verb {
	case "INSERT", "UPDATE", "DELETE", "MERGE":
		if tag.RowsAffected() == 0 {
			return effectRead
		}
		if verb == "UPDATE" {
			return effectUpdate
		}
		return effectWrite
	case "CALL", "NOTIFY", "TRUNCATE":
		return effectWrite
	case "SELECT":
		if sqltext.Verb(sql) == "WITH" && !sqltext.IsRead(sql) {
			return effectWrite
		}
	}
	return effectRead
}

// effectOfBatch goes by the text of each statement, since closing a batch discards its command tags.
func effectOfBatch(b *pgx.Batch) effect {
	most := effectRead
	for _, q := range b.QueuedQueries {
		switch {
		case sqltext.Verb(q.SQL) == "UPDATE":
			return effectUpdate
		case !sqltext.IsRead(q.SQL):
			most = effectWrite
		}
	}
	return most
}

// did notes the effect of a call that still has the turn. It asks for the effect only where that matters.
func (tx *managedTx) did(ctx context.Context, findEffect func() effect) {
	t, run := tx.owner, claimFirstOf(ctx)
	underClaimFirst := run != nil && run != t.claimFirst
	t.mu.Lock()
	e := effectRead
	if underClaimFirst || len(t.stack) > 0 {
		e = findEffect()
	}
	if e != effectRead {
		t.noteWrite(tx.scope, e == effectUpdate)
	}
	t.mu.Unlock()
	if e != effectRead && underClaimFirst {
		t.store.warnOnce(ctx, warnUnderClaimFirst, "caller", callers().String())
	}
}

// claimFirstOf identifies the innermost work under a ClaimFirst that ctx belongs to, or returns nil.
func claimFirstOf(ctx context.Context) any {
	run, _ := ctxvalue.Get[any](ctx, ctxvalue.ClaimFirstKey{})
	return run
}
