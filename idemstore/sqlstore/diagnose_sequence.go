package sqlstore

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/idem-go/idem/idemstore"
)

// findSequence returns the sequence of the table $1, and a statement that moves it past all rows but
// never back. It has no row if the user may not read the sequence, which a service has no need to.
const findSequence = `SELECT serial, format('SELECT setval(%1$L, greatest(max(seq), nextval(%1$L))) FROM %2$s', serial, outbox.identity)
	FROM pg_get_serial_sequence($1::text, 'seq') serial, pg_identify_object('pg_class'::regclass, $1::text::regclass, 0) outbox
	WHERE has_sequence_privilege(serial, 'SELECT')`

// diagnoseSequence finds an outbox whose rows were copied without their sequence, as logical
// replication does.
func (s *Store) diagnoseSequence(ctx context.Context, found *findings) error {
	if s.dialect.name != PostgreSQL.name || found.hasBrokenTable() {
		return nil
	}
	table := s.qualify(messagesTable.name)
	var sequence, mend string
	var next, greatest int64
	err := scanRow(ctx, s.db, findSequence, []any{table}, &sequence, &mend)
	if err == nil {
		// The rows are those of the statement's snapshot, which is older than its read of the sequence.
		err = scanRow(ctx, s.db, "SELECT last_value + is_called::int, seq FROM "+sequence+
			", (SELECT max(seq) AS seq FROM "+table+") newest WHERE last_value + is_called::int <= seq", nil, &next, &greatest)
	}
	switch {
	case err == nil:
		found.add(idemstore.Finding{
			Kind: idemstore.FindingSchema,
			Problem: fmt.Sprintf("%s: the sequence is behind: its next value is %d, but the greatest seq is %d, so new messages overtake old ones or fail",
				table, next, greatest),
			Fix: "while no service enqueues, run: " + mend,
		})
	case !errors.Is(err, sql.ErrNoRows):
		found.addUnchecked(table, err)
	}
	return ctx.Err()
}
