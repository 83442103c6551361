package sqloutbox

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// migrateAttempts allows for other nodes that create the schema and the tables at the same
// time, when IF NOT EXISTS can fail.
const migrateAttempts = 3

// Migrate creates what is missing, and fails if the tables then lack a column or the index.
func (t *Table) Migrate(ctx context.Context) error {
	if err := idemoutbox.ValidateName(t.name); err != nil {
		return err
	}
	patience, cancel := context.WithTimeout(ctx, time.Duration(t.timeout.OrDeadline(ctx)))
	defer cancel()
	return sqlcommon.RetryBusy(patience, func() error { return t.migrate(ctx) })
}

func (t *Table) migrate(ctx context.Context) error {
	var createErr error
	for attempt := 0; ; attempt++ {
		verifyErr := t.verify(ctx)
		switch {
		case verifyErr == nil:
			return nil
		case attempt < migrateAttempts:
			createErr = t.create(ctx)
		case createErr != nil:
			return createErr
		default:
			return verifyErr
		}
	}
}

func (t *Table) verify(ctx context.Context) error {
	_, err := t.exists(ctx, `SELECT seq, m.outbox, id, topic, msg_key, headers, body, size, lane, created_at,
		state, attempts, retry_at, last_error, l.outbox, token, expires_at
		FROM {idem_outbox} m, {idem_outbox_leases} l WHERE 1 = 0`, nil)
	if err != nil {
		return err
	}
	found, err := t.HasIndex(ctx)
	if err == nil && !found {
		return t.wrapError("migrate", errors.New("idem_outbox lacks the index idem_outbox_lanes (outbox, state, lane, seq)"))
	}
	return err
}

func (t *Table) create(ctx context.Context) error {
	statements := strings.Split(strings.TrimSpace(t.dialect.Schema), ";\n")
	if t.dialect == PostgreSQL {
		return t.createOnPostgres(ctx, statements)
	}
	for i, statement := range statements {
		statements[i] = strings.Replace(statement, "IF NOT EXISTS ", "IF NOT EXISTS "+t.qualify(""), 1)
	}
	return t.execAll(ctx, statements)
}

// createOnPostgres creates the schema too. It takes the lock of Store.Migrate, which may
// be creating the same one.
func (t *Table) createOnPostgres(ctx context.Context, tables []string) error {
	statements := []string{sqlcommon.PostgresLimitIdle, sqlcommon.PostgresMigrationLock}
	if t.schema != "" {
		// Even with IF NOT EXISTS, CREATE SCHEMA needs a right on the whole database.
		found, err := t.exists(ctx, "SELECT 1 FROM pg_namespace WHERE nspname = @schema::name", params{"schema": t.schema})
		if err != nil {
			return err
		}
		if !found {
			statements = append(statements, "CREATE SCHEMA "+t.quotedSchema())
		}
		statements = append(statements, "SET LOCAL search_path = "+t.quotedSchema())
	}
	statements = append(statements, tables...)
	return t.execAll(ctx, statements)
}

func (t *Table) execAll(ctx context.Context, statements []string) error {
	_, err := sqlcommon.Call(ctx, t.timeout.OrDeadline(ctx), func(ctx context.Context) (struct{}, error) {
		return struct{}{}, t.db.ExecAll(ctx, statements)
	})
	return t.wrapError("migrate", err)
}

func (t *Table) exists(ctx context.Context, text string, p params) (bool, error) {
	rows, err := query(ctx, t, "migrate", text, p, func(Row, *struct{}) error { return nil })
	return len(rows) > 0, err
}
