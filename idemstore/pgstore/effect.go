package pgstore

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/idem-go/idem/internal/ctxvalue"
)

// effect is what a statement has done to rows.
type effect int

const (
	effectRead effect = iota
	effectWrite
	effectUpdate
)

// effectOf takes a SELECT for a read, even if a function or a WITH in it writes.
func effectOf(tag pgconn.CommandTag) effect {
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
	}
	return effectRead
}

// effectOfBatch goes by the first word of each statement, since closing a batch discards its command tags.
func effectOfBatch(b *pgx.Batch) effect {
	most := effectRead
	for _, q := range b.QueuedQueries {
		sql := strings.TrimSpace(q.SQL)
		switch verb := sql[:min(len(sql), len("UPDATE"))]; {
		case strings.EqualFold(verb, "UPDATE"):
			return effectUpdate
		case !strings.EqualFold(verb, "SELECT"):
			most = effectWrite
		}
	}
	return most
}

// did notes the effect of a call that still has the turn.
func (tx *managedTx) did(ctx context.Context, e effect) {
	if e == effectRead {
		return
	}
	t := tx.owner
	t.mu.Lock()
	t.noteWrite(tx.scope, e == effectUpdate)
	t.mu.Unlock()
	if run := claimFirstOf(ctx); run != nil && run != t.claimFirst {
		t.store.warnOnce(ctx, warnUnderClaimFirst, "caller", callers().String())
	}
}

// claimFirstOf identifies the innermost work under a ClaimFirst that ctx belongs to, or returns nil.
func claimFirstOf(ctx context.Context) any {
	run, _ := ctxvalue.Get[any](ctx, ctxvalue.ClaimFirstKey{})
	return run
}
