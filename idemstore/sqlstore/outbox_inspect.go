package sqlstore

import (
	"context"
	"database/sql"
	"fmt"
	"iter"

	"github.com/idem-go/idem/idemoutbox"
)

var _ idemoutbox.Inspector = (*Outbox)(nil)

// Lease implements [idemoutbox.Inspector].
func (o *Outbox) Lease(ctx context.Context) (idemoutbox.Lease, error) { return o.table.Lease(ctx) }

// AllParked implements [idemoutbox.Inspector].
func (o *Outbox) AllParked(ctx context.Context) iter.Seq2[idemoutbox.Record, error] {
	return o.table.AllParked(ctx)
}

// AllFailing is [Outbox.AllParked] for the messages that have failed and that the relay retries,
// such as those for a topic that doesn't exist. In an outage, good messages are among them.
func (o *Outbox) AllFailing(ctx context.Context) iter.Seq2[idemoutbox.Record, error] {
	return o.table.AllFailing(ctx)
}

// DiscardFailing deletes failing messages for good, so that their keys go on, and returns how many of
// seqs were failing. An attempt that is under way may still publish such a message.
func (o *Outbox) DiscardFailing(ctx context.Context, seqs ...int64) (int64, error) {
	return o.admin.DiscardFailing(ctx, seqs...)
}

// OutboxNames returns the sorted names of the outboxes in the store's schema: those that have a
// message, or have ever had a relay.
func (s *Store) OutboxNames(ctx context.Context) ([]string, error) {
	query := "SELECT outbox FROM " + s.qualify(leasesTable.name) +
		" UNION SELECT DISTINCT outbox FROM " + s.qualify(messagesTable.name) + " ORDER BY outbox"
	onOneShard := func(ctx context.Context, run func(context.Context, Tx) error) error {
		if err := s.requireOneShard(ctx); err != nil {
			return err
		}
		return s.maintain(ctx, run)
	}
	names, err := callIn(ctx, s.timeout, onOneShard, func(ctx context.Context, tx Tx) (names []string, err error) {
		err = scanRows(ctx, tx, query, nil, func(rows *sql.Rows) error {
			var name string
			err := rows.Scan(&name)
			names = append(names, name)
			return err
		})
		return names, err
	})
	switch {
	case err == nil:
		return names, nil
	case s.dialect.isMissingTable(err):
		return nil, fmt.Errorf("sqlstore: list outboxes: %w (Outbox.Migrate creates the tables)", err)
	}
	return nil, fmt.Errorf("sqlstore: list outboxes: %w", err)
}
