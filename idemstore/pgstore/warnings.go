package pgstore

import (
	"context"

	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// These are warnings, and not errors, since programs that work also do such things.
const (
	warnRefused = "pgstore: work has succeeded, but one of its calls failed because rows were open; " +
		"collect the rows first, and make no calls from goroutines"
	warnLateCall = "pgstore: a call failed because its work had returned; " +
		"wait for goroutines, or start them in pgstore.AfterCommit and use the pool"
	warnAlternates = "pgstore: work alternates between two savepoints, which unlike transactions don't lock each other out; " +
		"end one before you begin the next"
	warnUpdateBeside = "pgstore: a savepoint has updated rows after an UPDATE beside it, so an update may be lost; " +
		"end the savepoint before other writes, and make no calls from goroutines"
	warnUndone = "pgstore: the rollback of a savepoint has also undone a write or an event that was made beside it; " +
		"if that should stay, make it after the Rollback"
	warnUnended = "pgstore: a savepoint had neither Commit nor Rollback, so its writes were committed with the work; " +
		"defer its Rollback"
	warnUnderClaimFirst = "pgstore: work under a ClaimFirst writes or enqueues in the transaction around it, " +
		"which is lost if that fails, since the retry skips the work; write and enqueue after Once has returned"
	warnOutside = "pgstore: work writes outside its transaction, so that write is committed alone, and again on each retry; " +
		"send it through pgstore.DB or ContextDB; if it must outlast a rollback, as under a guard, use a pool without the tracer"
)

// warnOnce logs a warning once for each call site, which is the value of the attribute key.
func (s *Store) warnOnce(ctx context.Context, msg, key, site string) {
	if _, known := s.warnedSites.LoadOrStore([2]string{msg, site}, nil); !known {
		sqlcommon.Warn(ctx, s.logger, msg, key, site)
	}
}

// warnOfUnused is for committed work that has sent no statement of its own through its transaction.
func (t *transaction) warnOfUnused(ctx context.Context) {
	switch lines := t.enqueues.Lines(); {
	case len(lines) > 0:
		sqlcommon.WarnOfEnqueues(ctx, t.store.logger, t.store.warnedSites, lines, "pgstore",
			"write through pgstore.DB or ContextDB; if the work only enqueues, pass the result of pgstore.Tx to Outbox.Enqueue to silence this")
	case !t.runner.warnedUnused.Swap(true):
		sqlcommon.Warn(ctx, t.store.logger, "pgstore: work has succeeded without using its transaction; "+
			"what it writes through the pool, and not through pgstore.DB, is committed alone", "InTx", t.runner.callSite,
			"hint", "this is fine if the work had nothing to write; pgstore.Tracer names the lines that write outside")
	}
}
