package sqloutbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
	"github.com/idem-go/idem/internal/backoff"
)

// migrateAttempts allows for other nodes that create the schema and the tables at the same
// time, when IF NOT EXISTS can fail. A wait for a lock may last as many call timeouts.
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
	contended := false
	return sqlcommon.RetryLocked(ctx, migrateAttempts*t.timeout, func(ctx context.Context) error {
		err := t.mend(ctx, contended)
		contended = true // for the next call, which follows only a wait for a lock
		return err
	})
}

// mend creates what is missing. It returns at once after a wait for a lock.
func (t *Table) mend(ctx context.Context, contended bool) error {
	var err error
	for attempt := 0; ; attempt++ {
		switch fault := t.verify(ctx); {
		case fault == nil, sqlcommon.IsLocked(fault):
			return fault
		case attempt == migrateAttempts:
			return cmp.Or(err, fault)
		case errors.Is(fault, ErrInvalidIndex):
			// A concurrent build releases its lock just before the commit that makes the index valid.
			backoff.Sleep(ctx, time.Duration(attempt)*500*time.Millisecond)
			if err = t.awaitIndexBuild(ctx); err != nil {
				err = fmt.Errorf("%w: %w", fault, err)
			}
		default:
			err = t.create(ctx, contended)
		}
		if sqlcommon.IsLocked(err) {
			return err
		}
	}
}

const noRows = "FROM {idem_outbox} m, {idem_outbox_leases} l WHERE 1 = 0"

func (t *Table) verify(ctx context.Context) error {
	if t.dialect.probeLocks != "" {
		// Any other error is left to the plain read below, which every driver can send.
		if _, err := t.exec(ctx, "migrate", t.dialect.probeLocks, nil); sqlcommon.IsLocked(err) || errors.Is(err, sqlcommon.ErrNoResponse) {
			return err
		}
	}
	_, err := t.exists(ctx, `SELECT seq, m.outbox, id, topic, msg_key, headers, body, size, lane, created_at,
		state, attempts, retry_at, last_error, l.outbox, token, expires_at `+noRows, nil)
	if err != nil {
		return err
	}
	return t.CheckIndex(ctx)
}

// awaitIndexBuild asks for the lock that CREATE INDEX CONCURRENTLY holds while its index is invalid.
// No writer queues behind that request.
func (t *Table) awaitIndexBuild(ctx context.Context) error {
	return t.execAll(ctx, []string{
		sqlcommon.PostgresLimitIdle, sqlcommon.PostgresLimitLockWait,
		"LOCK " + t.qualify("idem_outbox") + " IN SHARE UPDATE EXCLUSIVE MODE",
	})
}

func (t *Table) create(ctx context.Context, contended bool) error {
	statements := strings.Split(strings.TrimSpace(t.dialect.Schema), ";\n")
	if t.dialect == PostgreSQL {
		if err := t.guardIndex(ctx, statements); err != nil {
			return err
		}
		return t.createOnPostgres(ctx, statements, contended)
	}
	for i, statement := range statements {
		statements[i] = strings.Replace(statement, "IF NOT EXISTS ", "IF NOT EXISTS "+t.qualify(""), 1)
	}
	return t.execAll(ctx, statements)
}

// createOnPostgres creates the schema too. It takes the lock of Store.Migrate, which may
// be creating the same one.
func (t *Table) createOnPostgres(ctx context.Context, tables []string, contended bool) error {
	statements := []string{sqlcommon.PostgresLimitIdle, sqlcommon.PostgresMigrationLock, sqlcommon.PostgresLimitLockWait}
	if contended {
		// Several nodes would fill each other's pauses. This one holds them all up, so the writers go on.
		statements = append(statements, "SELECT pg_sleep(1)")
	}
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
	return t.execAll(ctx, append(statements, tables...))
}

const noSuchLanguage = "42704"

// guardIndex puts the CREATE INDEX among statements into unlessIndexExists, if the role may use PL/pgSQL.
func (t *Table) guardIndex(ctx context.Context, statements []string) error {
	allowed, err := t.exists(ctx, "SELECT 1 WHERE has_language_privilege('plpgsql', 'USAGE')", nil)
	if sqlcommon.SQLState(err) == noSuchLanguage {
		return nil
	}
	for i, statement := range statements {
		if allowed && strings.Contains(statement, "CREATE INDEX") {
			statements[i] = fmt.Sprintf(unlessIndexExists, statement)
		}
	}
	return err
}

// unlessIndexExists looks for the index again after the wait for the migration lock. CREATE INDEX IF NOT
// EXISTS locks the table before it looks, and so deadlocks with a concurrent build that has begun meanwhile.
// The CREATE TABLE before it has refreshed the session's view of the catalog.
const unlessIndexExists = `DO $$ BEGIN IF to_regclass(quote_ident(current_schema()) || '.idem_outbox_lanes') IS NULL THEN
%s;
END IF; END $$`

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
