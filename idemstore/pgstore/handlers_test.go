package pgstore

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
	"github.com/idem-go/idem/internal/testkit"
)

// order is one message to a service that was written for a pool, and now calls DB where it had the pool.
type order struct {
	context.Context
	pool *pgxpool.Pool
	id   string
}

func (o order) db() DBTX { return DB(o, o.pool) }

func (o order) write(db DBTX, note string) error {
	_, err := db.Exec(o, "INSERT INTO notes VALUES ($1, $2)", o.id, note)
	return err
}

func (o order) update(db DBTX, note string) error {
	return db.QueryRow(o, "UPDATE notes SET note = $2 WHERE message = $1 RETURNING note", o.id, note).Scan(&note)
}

func (o order) inTx(fn func(pgx.Tx) error) error { return pgx.BeginFunc(o, o.db(), fn) }

// begin panics with its error, which fails the message.
func (o order) begin() pgx.Tx {
	tx, err := o.db().Begin(o)
	if err != nil {
		panic(err)
	}
	return tx
}

func (o order) numbers() pgx.Rows {
	rows, _ := o.db().Query(o, "SELECT n FROM generate_series(1, 3) n")
	return rows
}

// inLoop calls fn at the first row of a query through db.
func (o order) inLoop(db DBTX, fn func(context.Context) error) {
	rows, _ := db.Query(o, "SELECT 1")
	defer rows.Close()
	rows.Next()
	_ = fn(o)
}

type allRows struct{}

func (allRows) ScanRow(rows pgx.Rows) error {
	for rows.Next() {
	}
	return rows.Err()
}

type valueFunc func() error

func (f valueFunc) Value() (driver.Value, error) { return "value", f() }

// inParallel calls fn three times in an errgroup.
func (o order) inParallel(fn func(o order, i int) error) error {
	group, ctx := errgroup.WithContext(o)
	for i := range 3 {
		group.Go(func() error { return fn(order{ctx, o.pool, o.id}, i) })
	}
	return group.Wait()
}

// ordinaryHandlers must each write the rows that they write on the pool, unless they fail or are warned of.
var ordinaryHandlers = map[string]struct {
	handle       func(order) error
	fails, warns string // a part of the text
	byLuck       bool   // a message may also get through, if its goroutines happen to take turns
}{
	"a helper for transactions, nested": {handle: func(o order) error {
		return o.inTx(func(tx pgx.Tx) error {
			_ = pgx.BeginFunc(o, tx, func(inner pgx.Tx) error {
				return errors.Join(o.write(inner, "inner"), o.write(tx, "outer"), errWork)
			})
			return errors.Join(o.write(tx, "kept"), o.update(tx, "updated"))
		})
	}},
	"transactions one after another, and a read beside one": {handle: func(o order) error {
		_ = o.inTx(func(tx pgx.Tx) error {
			return errors.Join(o.write(tx, "undone"), o.db().QueryRow(o, "SELECT 1").Scan(nil), errWork)
		})
		return errors.Join(o.write(o.db(), "a"), o.update(o.db(), "b"), o.inTx(func(tx pgx.Tx) error { return o.update(tx, "c") }))
	}},
	"calls after rows that pgx has closed": {handle: func(o order) error {
		all := o.numbers()
		defer all.Close()
		for all.Next() {
		}
		unreadable := o.numbers()
		defer unreadable.Close()
		unreadable.Next()
		_ = unreadable.Scan(new(bool))
		scanned := o.numbers()
		defer scanned.Close()
		scanned.Next()
		_ = scanned.Scan(allRows{})
		_, _ = o.db().Query(o, "SELECT $1::int", struct{}{})
		defer o.db().SendBatch(o, new(pgx.Batch)).Close()
		if err := o.db().QueryRow(o, "SELECT 1 WHERE false").Scan(nil); !errors.Is(err, pgx.ErrNoRows) {
			return fmt.Errorf("no rows: %w", err)
		}
		return o.write(o.db(), "after")
	}},
	"a rollback before the Close of a failed batch": {handle: func(o order) error {
		tx := o.begin()
		var b pgx.Batch
		b.Queue("not SQL")
		results := tx.SendBatch(o, &b)
		defer results.Close()
		_, _ = results.Exec()
		return errors.Join(tx.Rollback(o), o.write(o.db(), "declined"))
	}},
	"a prepared statement, a batch and a copy": {handle: func(o order) error {
		return o.inTx(func(tx pgx.Tx) error {
			var b pgx.Batch
			b.Queue("note", o.id, "batch")
			_, prepareErr := tx.Prepare(o, "note", "INSERT INTO notes VALUES ($1, $2)")
			_, copyErr := tx.CopyFrom(o, pgx.Identifier{"notes"}, []string{"message", "note"}, pgx.CopyFromRows([][]any{{o.id, "copy"}}))
			return errors.Join(prepareErr, copyErr, tx.SendBatch(o, &b).Close())
		})
	}},
	"a batch of sqlc's that reads beside a rollback": {handle: func(o order) error {
		defer o.begin().Rollback(o)
		var b pgx.Batch
		b.Queue("-- name: One :batchone\nSELECT 1")
		return o.db().SendBatch(o, &b).Close()
	}},
	"goroutines with a mutex": {handle: func(o order) error {
		var mu sync.Mutex
		return o.inParallel(func(o order, i int) error {
			mu.Lock()
			defer mu.Unlock()
			return o.write(o.db(), strconv.Itoa(i))
		})
	}},

	"reads in an errgroup": {fails: "goroutines", byLuck: true, handle: func(o order) error {
		var prices [3]int
		err := o.inParallel(func(o order, i int) error { return o.db().QueryRow(o, "SELECT $1::int", i+1).Scan(&prices[i]) })
		return errors.Join(err, o.write(o.db(), fmt.Sprint(prices)))
	}},
	"writes in goroutines whose errors are ignored": {fails: "goroutines", byLuck: true, handle: func(o order) error {
		return o.inParallel(func(o order, i int) error { _ = o.write(o.db(), strconv.Itoa(i)); return nil })
	}},
	"writes in goroutines whose errors count as an outage": {fails: "goroutines", byLuck: true, handle: func(o order) error {
		return idem.Transient(o.inParallel(func(o order, i int) error { return o.write(o.db(), strconv.Itoa(i)) }))
	}},
	"parallel transactions, of which one rolls back": {fails: "goroutines", warns: "savepoint", byLuck: true, handle: func(o order) error {
		return o.inParallel(func(o order, i int) error {
			_ = o.inTx(func(tx pgx.Tx) error { return errors.Join(o.write(tx, strconv.Itoa(i)), []error{nil, errWork, nil}[i]) })
			return nil
		})
	}},
	"a write in a loop over rows": {fails: "rows were open", handle: func(o order) error {
		_, err := pgx.ForEachRow(o.numbers(), []any{nil}, func() error { return o.write(o.db(), "line") })
		return err
	}},
	"a write in a loop over rows, whose error becomes text and an outage": {fails: "rows were open", handle: func(o order) error {
		if _, err := pgx.ForEachRow(o.numbers(), []any{nil}, func() error { return o.write(o.db(), "line") }); err != nil {
			return idem.Transient(errors.New(err.Error()))
		}
		return nil
	}},
	"a Rollback in a loop over rows": {fails: "Commit or Rollback was refused", handle: func(o order) error {
		tx := o.begin()
		defer o.inLoop(tx, tx.Rollback)
		return o.write(tx, "undone")
	}},
	"a Rollback in a loop over other rows, and a Commit": {fails: "Commit or Rollback was refused", handle: func(o order) error {
		tx := o.begin()
		defer tx.Commit(o)
		defer o.inLoop(o.db(), tx.Rollback)
		return pgx.BeginFunc(o, tx, func(inner pgx.Tx) error { return o.write(inner, "undone") })
	}},
	"a Commit in a loop over its rows": {fails: "Commit or Rollback was refused", handle: func(o order) error {
		tx := o.begin()
		defer o.inLoop(tx, tx.Commit)
		return o.write(tx, "undone")
	}},
	"a Valuer that queries": {fails: "inside a call", handle: func(o order) error {
		_, err := o.db().Exec(o, "SELECT $1::text", valueFunc(func() error { return o.write(o.db(), "inner") }))
		return err
	}},
	"a statement's error that is passed over": {fails: "in a savepoint", handle: func(o order) error {
		_, _ = o.db().Exec(o, "SELECT 1 / 0")
		return o.write(o.db(), "after")
	}},
	"a ROLLBACK as SQL": {fails: "call Begin", handle: func(o order) error {
		_, _ = o.db().Exec(o, "ROLLBACK")
		return o.write(o.db(), "after")
	}},
	"a call whose own context has ended": {fails: "may time out", handle: func(o order) error {
		ctx, cancel := context.WithCancel(o)
		cancel()
		_, _ = o.db().Exec(ctx, "SELECT 1")
		return o.write(o.db(), "after")
	}},
	"transactions that end in the order of their Begin": {fails: "reverse order", handle: func(o order) error {
		first, second := o.begin(), o.begin()
		_, _, _ = o.write(second, "second"), first.Commit(o), second.Commit(o)
		return nil
	}},
	"a rollback beside another transaction's write": {fails: "write of another one", handle: func(o order) error {
		first, second := o.begin(), o.begin()
		_, _, _ = o.write(first, "first"), second.Rollback(o), first.Commit(o)
		return nil
	}},

	"an ignored write in a loop over rows": {warns: warnRefused, handle: func(o order) error {
		for rows := o.numbers(); rows.Next(); {
			_ = o.write(o.db(), "line")
		}
		return nil
	}},
	"ends in loops over rows that commit nothing wrong": {warns: warnRefused, handle: func(o order) error {
		undone := o.begin()
		err := o.write(undone, "undone")
		o.inLoop(undone, undone.Rollback)
		_ = undone.Rollback(o)
		read := o.begin()
		o.inLoop(read, read.Rollback)
		kept := o.begin()
		defer o.inLoop(o.db(), kept.Commit)
		return errors.Join(err, o.write(kept, "kept"), o.write(o.db(), "after"))
	}},
	"two transactions in turns": {warns: warnAlternates, handle: func(o order) error {
		first, second := o.begin(), o.begin()
		return errors.Join(o.write(first, "first"), o.write(second, "second"), second.Commit(o), first.Commit(o))
	}},
	"an update after one beside it": {warns: warnUpdateBeside, handle: func(o order) error {
		return errors.Join(o.write(o.db(), "a"), o.inTx(func(tx pgx.Tx) error {
			return errors.Join(o.inTx(func(beside pgx.Tx) error { return o.update(beside, "b") }), o.update(tx, "c"))
		}))
	}},
	"a write before a deferred Rollback": {warns: warnUndone, handle: func(o order) error {
		defer o.begin().Rollback(o)
		return o.write(o.db(), "declined")
	}},
	"a WITH that writes before a deferred Rollback": {warns: warnUndone, handle: func(o order) error {
		defer o.begin().Rollback(o)
		return o.db().QueryRow(o, "WITH n AS (INSERT INTO notes VALUES ($1, 'declined') RETURNING 1) SELECT * FROM n", o.id).Scan(nil)
	}},
	"a batch before a deferred Rollback": {warns: warnUndone, handle: func(o order) error {
		defer o.begin().Rollback(o)
		var b pgx.Batch
		b.Queue("INSERT INTO notes VALUES ($1, 'declined')", o.id)
		return o.db().SendBatch(o, &b).Close()
	}},
	"a transaction that commits inside one that rolls back": {warns: warnUndone, handle: func(o order) error {
		defer o.begin().Rollback(o)
		return o.inTx(func(tx pgx.Tx) error { return o.write(tx, "declined") })
	}},
}

func TestOrdinaryHandlers(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.exec("CREATE TABLE notes (message text, note text); CREATE INDEX ON notes (message)")
	pool := pgtest.Pool(t, testkit.Postgres.URL(), pgtest.Param("search_path", a.schema), pgtest.Param("synchronous_commit", "off"))
	notesOf := func(id string) (notes []string) {
		require.NoError(t, pool.QueryRow(t.Context(), "SELECT array_agg(note ORDER BY note) FROM notes WHERE message = $1", id).Scan(&notes))
		return notes
	}
	for name, h := range ordinaryHandlers {
		t.Run(name, func(t *testing.T) {
			require.NoError(t, h.handle(order{t.Context(), pool, name}), "on the pool")
			want := notesOf(name)
			var log testkit.Log
			runner := New(pool, WithSchema(a.schema), WithLogger(log.Logger())).InTx(pgx.TxOptions{})
			inbox := idemstore.Inbox(runner, "billing", func(ctx context.Context, d *inboxtest.Delivery) error {
				return h.handle(order{ctx, pool, d.ID})
			})
			messages := testkit.ByTier(10, 10, 200)
			if h.byLuck { // only repetition lets the race detector see its goroutines meet
				messages = testkit.ByTier(10, 200, 200)
			}
			for i := range messages {
				id := name + strconv.Itoa(i)
				switch err := inbox(t.Context(), &inboxtest.Delivery{ID: id}); {
				case err != nil:
					require.NotEmpty(t, h.fails, "%v", err)
					require.ErrorContains(t, err, h.fails)
					require.False(t, idem.IsTransient(err), "it must use an attempt: %v", err)
					require.Empty(t, notesOf(id))
				case h.byLuck && log.String() != "":
					require.NotEmpty(t, log.Lines("pgstore: ", h.warns))
				case h.warns != "" && !h.byLuck:
					require.Len(t, log.Lines(h.warns, "handlers_test.go"), 1, log.String())
				default:
					require.True(t, h.fails == "" || h.byLuck, "it has succeeded")
					require.Equal(t, want, notesOf(id))
					require.Empty(t, log.String())
				}
			}
		})
	}
}

// observed gives the app a log of its own.
func (a *app) observed() *testkit.Log {
	log := new(testkit.Log)
	a.Store.logger = log.Logger()
	return log
}

// The errgroup then cancels the first call, which closes the connection as an outage would.
func TestSecondCallInAnErrgroupUsesAnAttempt(t *testing.T) {
	a := newApp(t)
	_, err := a.run("k", func(ctx context.Context) ([]byte, error) {
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() error {
			_, err := DB(ctx, a.pool).Exec(ctx, a.sql("SELECT pg_sleep(600), '%s'"))
			return err
		})
		a.await(1, "pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE '%' || $1 || '%'", a.schema)
		group.Go(func() error { _, err := a.pay(ctx); return err })
		return nil, errors.New(group.Wait().Error())
	})
	assert.ErrorIs(t, err, errConcurrent)
	assert.NotErrorIs(t, err, idemstore.ErrUnavailable)
	a.exec("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query = $1", a.sql("SELECT pg_sleep(600), '%s'"))
}

func TestWarningsOfWhatOutlastsTheWork(t *testing.T) {
	a := newApp(t)
	log := a.observed()
	var kept DBTX
	a.first("k", func(ctx context.Context) ([]byte, error) {
		kept = DB(ctx, a.pool)
		tx, err := kept.Begin(ctx)
		require.NoError(t, err)
		_, err = tx.Exec(ctx, a.sql("INSERT INTO %s.payments (note) VALUES ('never committed on a pool')"))
		return nil, err
	})
	assert.Len(t, log.Lines(warnUnended, "handlers_test.go"), 1)
	_, err := kept.Exec(t.Context(), "SELECT 1")
	assert.ErrorIs(t, err, pgx.ErrTxClosed)
	assert.Len(t, log.Lines(warnLateCall, "handlers_test.go"), 1)
}

func TestAnOutageAfterAnIgnoredRefusalUsesNoAttempt(t *testing.T) {
	a := newApp(t)
	_, err := a.run("k", func(ctx context.Context) ([]byte, error) {
		rows, _ := DB(ctx, a.pool).Query(ctx, "SELECT 1")
		_, _ = a.pay(ctx)
		rows.Close()
		_, err := DB(ctx, a.pool).Exec(ctx, "SELECT pg_terminate_backend(pg_backend_pid())")
		return nil, err
	})
	assert.ErrorIs(t, err, idemstore.ErrUnavailable)
}

func TestARecoveredPanicOfAQueryFreesTheConnection(t *testing.T) {
	a := newApp(t)
	a.first("k", func(ctx context.Context) ([]byte, error) {
		assert.Panics(t, func() {
			DB(ctx, a.pool).QueryRow(ctx, "SELECT $1::text", valueFunc(func() error { panic("no value") }))
		})
		return a.pay(ctx)
	})
}
