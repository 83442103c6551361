package sqlstore

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
	"github.com/idem-go/idem/internal/backoff"
)

// Without WithSchema, the tables are those that the connection finds at each statement. Programs
// with the tables in each tenant's schema rely on that, so a switch by the work is only reported.

const schemaHint = "without WithSchema, sqlstore's tables follow a handler's SET search_path or USE"

// followsConnection reports whether SQL of the work can lead the store to other tables.
func (s *Store) followsConnection() bool {
	return s.schema == "" && s.dialect.name != SQLite.name && !s.isVitess()
}

// withSchemaHint adds that possible cause to an error about a missing table or claim.
func (s *Store) withSchemaHint(err error) error {
	if !s.followsConnection() {
		return err
	}
	return fmt.Errorf("%w; or the schema was switched: %s", err, schemaHint)
}

// outboxSchema is the query for the schema in which PostgreSQL finds the outbox's table.
var outboxSchema = strings.ReplaceAll(sqlcommon.PostgresPathSchema, sqlcommon.Table, messagesTable.name)

// schemaCheck finds messages that go to another table than the one of the outbox's relay, which
// causes no error. It costs a round trip, so it looks at one Enqueue in a minute.
//
// It opens no rows, since other goroutines may be using the transaction. So it needs PostgreSQL,
// which tells Exec how many rows a query has.
type schemaCheck struct {
	migrated atomic.Pointer[string] // the schema of Migrate; nil before that, and after the warning
	throttle backoff.Throttle
}

func (c *schemaCheck) afterMigrate(ctx context.Context, s *Store) error {
	if !s.followsConnection() || s.dialect.name != PostgreSQL.name {
		return nil
	}
	schema, err := callIn(ctx, s.timeout, s.standalone, func(ctx context.Context, tx Tx) (schema string, err error) {
		err = scanRow(ctx, tx, outboxSchema, nil, &schema)
		return schema, err
	})
	if err != nil {
		return fmt.Errorf("sqlstore: finding the outbox's schema: %w", err)
	}
	c.migrated.Store(&schema)
	return nil
}

func (c *schemaCheck) afterEnqueue(ctx context.Context, s *Store, tx Tx) error {
	migrated := c.migrated.Load()
	if migrated == nil || !c.throttle.Allow(time.Minute) {
		return nil
	}
	result, err := sqlcommon.Call(ctx, s.timeout, func(ctx context.Context) (sql.Result, error) {
		return tx.ExecContext(ctx, "SELECT 1 WHERE ("+outboxSchema+")::text <> $1::text", *migrated)
	})
	if err != nil {
		return fmt.Errorf("sqlstore: finding the outbox's schema: %w", err)
	}
	if switched, _ := result.RowsAffected(); switched > 0 {
		c.migrated.Store(nil)
		sqlcommon.Warn(ctx, s.logger, "sqlstore: a message was enqueued in another schema than the outbox's, and waits for a relay there",
			"outbox_schema", *migrated, "hint", schemaHint)
	}
	return nil
}

// sweptSchema finds claims that a transaction of the user's writes to another table than the one from
// which the pool deletes them. Once a minute a deletion notes its schema, and the next such
// transaction compares it with its own. Like schemaCheck it opens no rows there.
type sweptSchema struct {
	noted    atomic.Pointer[string]
	throttle backoff.Throttle
}

func (c *sweptSchema) note(schema string) {
	if c.throttle.Allow(time.Minute) {
		c.noted.Store(&schema)
	}
}

func (c *sweptSchema) isDue() bool { return c.noted.Load() != nil }

func (c *sweptSchema) compare(ctx context.Context, s *Store, tx Tx) error {
	swept := c.noted.Swap(nil)
	if swept == nil {
		return nil
	}
	switched, err := execAndCount(ctx, tx, s.dialect.inOtherSchema, []any{*swept})
	if switched > 0 {
		sqlcommon.Warn(ctx, s.logger, "sqlstore: claims are written in another schema than the one that was purged, so expired ones may stay",
			"deleting_in", *swept, "hint", "the purge reaches only the schemas in which the pool's connections are left; "+
				"give each schema a store of its own, with WithSchema")
	}
	return s.wrapError("finding the schema", err)
}
