package sqlstore_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

func TestEnqueuer(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		db := d.open(t)
		store, outbox := New(db, d.dialect), migratedOutbox(t, db, d.dialect)
		require.NoError(t, store.Migrate(t.Context()))
		events, event := outbox.Enqueuer(db), idemoutbox.Message{Topic: "billed"}

		var workCtx context.Context
		run := func(events idemoutbox.Enqueuer, failure error) error {
			_, err := store.InSQLTx(nil).Run(t.Context(), idemstore.Claim{}, time.Hour, func(ctx context.Context) ([]byte, error) {
				workCtx = context.WithoutCancel(ctx)
				return nil, errors.Join(events.Enqueue(ctx, event), failure)
			})
			return err
		}

		require.NoError(t, run(events, nil))
		assert.ErrorIs(t, events.Enqueue(workCtx, event), idemoutbox.ErrNoTransaction, "after the commit")

		errFull := errors.New("the disk is full")
		assert.ErrorIs(t, run(events, errFull), errFull)
		assert.Error(t, events.Enqueue(workCtx, event), "after the rollback")
		assert.ErrorIs(t, events.Enqueue(t.Context(), event), idemoutbox.ErrNoTransaction)
		assert.ErrorIs(t, run(outbox.Enqueuer(openSQLite(t)), nil), idemoutbox.ErrNoTransaction, "on another database")
		assert.ErrorIs(t, run(outbox.Enqueuer(nil), nil), idemoutbox.ErrNoTransaction)
		stats, err := outbox.Stats(t.Context())
		require.NoError(t, err)
		assert.EqualValues(t, 1, stats.Backlog)
	})
}

func TestEnqueueHidesNoWriteThroughThePool(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		var log testkit.Log
		a := newApp(t, d)
		store, outbox := New(a.db, d.dialect, WithLogger(log.Logger())), migratedOutbox(t, a.db, d.dialect)
		handle := func(runner idemstore.Runner, work func(context.Context) error) {
			_, err := idemstore.Do(t.Context(), runner, "billing", idem.ID(testkit.Name()), work)
			require.NoError(t, err)
		}
		event := idemoutbox.Message{Topic: "billed"}
		enqueue := func(ctx context.Context) error { return outbox.Enqueuer(a.db).Enqueue(ctx, event) }
		handle(store.InTx(plain(a.db)), enqueue)
		handle(store.InSQLTx(nil), func(ctx context.Context) error { return outbox.Enqueue(ctx, DB(ctx, a.db), event) })
		handle(store.InSQLTx(nil), func(ctx context.Context) error {
			return errors.Join(enqueue(ctx), execScript(ctx, DB(ctx, a.db), "INSERT INTO payments VALUES ('x')"))
		})
		require.Empty(t, log.String())
		for range 2 {
			handle(store.InSQLTx(nil), enqueue)
			assert.Len(t, log.Lines("WARN", "only to enqueue", "enqueuer_test.go:"), 1)
		}
		assert.Len(t, log.Lines(), 1)
	})
}

func TestAMissingDefaultUsesAttemptsOnlyInTheHandlersTables(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, d database) {
		a := newApp(t, d)
		for _, statement := range strings.Split(strings.TrimSpace(d.dialect.OutboxSchema()), ";\n") {
			a.must(strings.Replace(statement, "DEFAULT 0", "", 1))
		}
		a.must("CREATE TABLE bills (note varchar(20), cents int NOT NULL)")
		err := a.do(a.InSQLTx(nil), func(ctx context.Context) error {
			return a.Outbox("events").Enqueuer(a.db).Enqueue(ctx, idemoutbox.Message{Topic: "billed"})
		})
		assert.ErrorContains(t, err, "attempts")
		assert.True(t, idem.IsTransient(err), err)
		err = a.do(a.InSQLTx(nil), func(ctx context.Context) error {
			return execScript(ctx, DB(ctx, a.db), "INSERT INTO bills (note) VALUES ('x')")
		})
		assert.ErrorContains(t, err, "cents")
		assert.False(t, idem.IsTransient(err), err)
	})
}

func TestANullInAnAddedColumnOfTheOutboxUsesAttempts(t *testing.T) {
	t.Parallel()
	a := newAppOn(t, openPostgres(t), PostgreSQL)
	outbox := migratedOutbox(t, a.db, PostgreSQL)
	a.must("ALTER TABLE idem_outbox ADD tenant text; ALTER TABLE idem_outbox ALTER tenant SET NOT NULL, ALTER tenant SET DEFAULT current_setting('app.tenant', true)")
	err := a.do(a.InSQLTx(nil), func(ctx context.Context) error {
		return outbox.Enqueuer(a.db).Enqueue(ctx, idemoutbox.Message{Topic: "billed"})
	})
	assert.ErrorContains(t, err, "tenant")
	assert.False(t, idem.IsTransient(err), err)
}

func TestEnqueuerAfterSQLiteHasRolledBack(t *testing.T) {
	t.Parallel()
	db := openSQLite(t)
	store, outbox := New(db, SQLite), migratedOutbox(t, db, SQLite)
	require.NoError(t, store.Migrate(t.Context()))

	_, err := store.InSQLTx(nil).Run(t.Context(), idemstore.Claim{}, time.Hour, func(ctx context.Context) ([]byte, error) {
		_, _ = DB(ctx, db).ExecContext(ctx, "INSERT OR ROLLBACK INTO idem_outbox (outbox) VALUES (NULL)")
		return nil, outbox.Enqueuer(db).Enqueue(ctx, idemoutbox.Message{Topic: "billed"})
	})
	require.Error(t, err)
	stats, err := outbox.Stats(t.Context())
	require.NoError(t, err)
	assert.Zero(t, stats.Backlog, "the event was committed alone")
}
