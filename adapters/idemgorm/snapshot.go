package idemgorm

import (
	"context"
	"strings"

	"github.com/idem-go/idem/internal/sqltext"
)

// snapshot is the state of a transaction in which all plain reads see the rows as the first one did. On
// the pool, a read after a lock or a duplicate key sees the commit that it has waited for.
type snapshot int

const (
	snapshotNone snapshot = iota
	snapshotTaken
	snapshotOutdated // a later statement may have met a newer commit
)

const warnSnapshot = "idemgorm: a read after a locking read or a failed write may be stale, since by MySQL's default " +
	"all reads of a handler see the snapshot of its first; pass sql.LevelReadCommitted to InSQLTx"

// checkSnapshot notes a statement that has returned err. It needs the turn.
func (c *conn) checkSnapshot(ctx context.Context, query string, err error) {
	r := c.run
	if !r.scope.HasDefaultSnapshot() {
		return
	}
	isRead := !c.kind.writes && sqltext.IsRead(query)
	isPlainRead := isRead && !locksRows(query)
	switch {
	case isPlainRead && r.snapshot == snapshotOutdated:
		r.scope.Warn(ctx, warnSnapshot)
	case isPlainRead:
		r.snapshot = snapshotTaken
	case r.snapshot == snapshotTaken && (isRead || c.kind.writes && err != nil):
		r.snapshot = snapshotOutdated
	}
}

func locksRows(query string) bool {
	query = strings.ToUpper(query)
	return strings.Contains(query, "FOR UPDATE") || strings.Contains(query, "FOR SHARE") || strings.Contains(query, "IN SHARE MODE")
}
