package idemgorm_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
	"gorm.io/gorm"
	"gorm.io/gorm/clause"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

// call is one call of a handler. Its message has the entries a and b, of 100 cents each.
type call struct {
	*service
	ctx context.Context
	id  string
}

func (c call) outer() *gorm.DB { return c.orm.WithContext(c.ctx) }
func (c call) event() error    { return c.enqueue(c.ctx, c.id) }

func (c call) add(orm *gorm.DB, note string) error {
	return orm.Create(&entry{Msg: c.id, Note: note}).Error
}

func (c call) at(orm *gorm.DB, note string) *gorm.DB {
	return orm.Model(&entry{}).Where("msg = ? AND note = ?", c.id, note)
}

func (c call) debit(orm *gorm.DB, note string) error {
	var e entry
	if err := c.at(orm, note).Take(&e).Error; err != nil {
		return err
	}
	return c.at(orm, note).Update("cents", e.Cents-1).Error
}

func (c call) lock(tx *gorm.DB) error {
	return c.at(tx, "a").Clauses(clause.Locking{Strength: "UPDATE"}).Take(&entry{}).Error
}

// undo runs work in a transaction that is rolled back.
func undo(orm *gorm.DB, work func(tx *gorm.DB) error) error {
	err := orm.Transaction(func(tx *gorm.DB) error { return errors.Join(work(tx), errOwn) })
	if err.Error() == errOwn.Error() {
		return nil
	}
	return err
}

// inParallel runs work for the notes a and b in an errgroup.
func (c call) inParallel(work func(c call, note string) error) error {
	var group *errgroup.Group
	group, c.ctx = errgroup.WithContext(c.ctx)
	for _, note := range []string{"a", "b"} {
		group.Go(func() error { return work(c, note) })
	}
	return group.Wait()
}

func (c call) openRows() (*sql.Rows, error) {
	return c.outer().Model(&entry{}).Where("msg = ?", c.id).Select("note").Rows()
}

// Parts of the refusals: the cause, and after "..." the cure.
const (
	atOnce      = "while another was running or its rows were open...several goroutines"
	overlap     = "two transactions overlap...tx.Transaction"
	goroutines  = "connection...several goroutines"
	undone      = "has undone a write or an event...after the rollback"
	beside      = "ignore the locks...update through that transaction"
	otherConn   = "commit alone on another connection...WithContext before Begin"
	leftOpen    = "nested transaction was open...Commit or Rollback"
	leftRunning = "its rows were open...close the rows"
)

var handlers = []struct {
	name    string
	refusal string // empty if the handler works as on the pool
	byLuck  bool   // it is refused only if its goroutines meet
	notOn   string // the database on whose pool it doesn't work, or that differs
	handle  func(c call) error
}{
	{name: "a read, writes and an event", handle: func(c call) error {
		return errors.Join(c.debit(c.outer(), "a"), c.add(c.outer(), "c"), c.at(c.outer(), "b").Delete(&entry{}).Error, c.event())
	}},
	{name: "raw SQL and Row", handle: func(c call) error {
		var cents int64
		err := c.at(c.outer(), "a").Select("cents").Row().Scan(&cents)
		return errors.Join(err, c.outer().Exec("INSERT INTO entries VALUES (?, 'c', ?)", c.id, cents).Error)
	}},
	{name: "a COMMIT as SQL", refusal: "as SQL would end...call Transaction", handle: func(c call) error {
		err := c.add(c.outer(), "c")
		c.outer().Exec("COMMIT") // on the pool it has no effect
		return err
	}},
	{name: "PostgreSQL's END", refusal: "as SQL would end...call Transaction", handle: func(c call) error {
		err := c.add(c.outer(), "c")
		c.outer().Exec("END")
		return err
	}},
	{name: "a refusal that the handler takes for an outage", refusal: atOnce, handle: func(c call) error {
		rows, err := c.openRows()
		if err != nil {
			return err
		}
		defer rows.Close()
		return idem.Transient(c.at(c.outer(), "a").Take(&entry{}).Error)
	}},
	{name: "a WITH that reads beside a lock", notOn: "SQLite", handle: func(c call) error {
		return c.outer().Transaction(func(tx *gorm.DB) error {
			return errors.Join(c.lock(tx), c.outer().Raw("WITH one AS (SELECT 1) SELECT * FROM one").Scan(new(int)).Error)
		})
	}},
	{name: "generics", handle: func(c call) error { return gorm.G[entry](c.orm).Create(c.ctx, &entry{Msg: c.id, Note: "c"}) }},
	{name: "a scope of the handle", handle: func(c call) error {
		tenant := c.orm.Where("note = ?", "a").Session(&gorm.Session{})
		return tenant.WithContext(c.ctx).Model(&entry{}).Where("msg = ?", c.id).Update("cents", 0).Error
	}},
	{name: "associations", handle: func(c call) error {
		e := entry{Msg: c.id, Note: "c", Parts: []part{{}, {}}}
		err := errors.Join(c.outer().Create(&e).Error, c.outer().Model(&e).Association("Parts").Append(&part{}))
		var read entry
		err = errors.Join(err, c.at(c.outer(), "c").Preload("Parts").Take(&read).Error)
		return errors.Join(err, c.add(c.outer(), fmt.Sprint(len(read.Parts), " parts")))
	}},
	{name: "a hook that writes, and one that fails", handle: func(c call) error {
		_ = c.outer().Create(&entry{Msg: c.id, Note: "c", afterCreate: func(tx *gorm.DB) error { return errors.Join(c.add(tx, "d"), errOwn) }})
		return c.outer().Create(&entry{Msg: c.id, Note: "e", afterCreate: func(tx *gorm.DB) error { return c.add(tx, "f") }}).Error
	}},
	{name: "an update after a failed insert", handle: func(c call) error {
		if c.add(c.outer(), "a") == nil {
			return errOwn
		}
		return c.debit(c.outer(), "a")
	}},
	{name: "batches", handle: func(c call) error {
		err := c.outer().CreateInBatches([]entry{{Msg: c.id, Note: "c", Parts: []part{{}}}, {Msg: c.id, Note: "d", Parts: []part{{}}}}, 1).Error
		var parts []part
		return errors.Join(err, c.outer().Where("msg = ?", c.id).FindInBatches(&parts, 1, func(*gorm.DB, int) error {
			return c.debit(c.outer(), parts[0].Note)
		}).Error)
	}},
	{name: "a session with PrepareStmt", handle: func(c call) error {
		orm := c.outer().Session(&gorm.Session{PrepareStmt: true})
		return errors.Join(c.debit(orm, "a"), orm.Transaction(func(tx *gorm.DB) error {
			return errors.Join(c.add(tx, "c"), undo(tx, func(tx *gorm.DB) error { return c.add(tx, "d") }))
		}))
	}},
	{name: "transactions in turn and nested", handle: func(c call) error {
		return errors.Join(
			undo(c.outer(), func(tx *gorm.DB) error { return c.add(tx, "c") }),
			c.outer().Transaction(func(tx *gorm.DB) error {
				return errors.Join(c.lock(tx), undo(tx, func(tx *gorm.DB) error { return c.add(tx, "d") }), c.debit(tx, "a"), c.at(c.outer(), "b").Take(&entry{}).Error)
			}, &sql.TxOptions{Isolation: sql.LevelDefault}))
	}},
	{name: "a deferred Rollback after Commit", handle: func(c call) error {
		tx := c.outer().Begin()
		defer tx.Rollback()
		err := errors.Join(c.debit(tx, "a"), tx.Commit().Error)
		if !errors.Is(c.add(tx, "c"), sql.ErrTxDone) {
			return errOwn
		}
		return err
	}},
	{name: "a Commit after the context of Begin has ended", handle: func(c call) error {
		ctx, cancel := context.WithCancel(c.ctx)
		tx := c.orm.WithContext(ctx).Begin()
		err := c.add(tx, "c")
		if cancel(); tx.Commit().Error == nil {
			return errOwn
		}
		return errors.Join(err, c.add(c.outer(), "d"))
	}},
	{name: "a transaction that panics", handle: func(c call) (err error) {
		defer func() { err = c.add(c.outer(), fmt.Sprint(recover())) }()
		return c.outer().Transaction(func(tx *gorm.DB) error { panic(c.add(tx, "c") == nil) })
	}},
	{name: "a write beside a transaction that commits", notOn: "SQLite", handle: func(c call) error {
		return c.outer().Transaction(func(tx *gorm.DB) error {
			return errors.Join(c.debit(tx, "a"), c.debit(c.outer(), "b"), c.event(), undo(tx, func(tx *gorm.DB) error { return c.add(tx, "c") }))
		})
	}},
	{name: "a read beside a rollback, and an event after it", handle: func(c call) error {
		return errors.Join(undo(c.outer(), func(*gorm.DB) error { return c.outer().Raw("SELECT 1").Scan(new(int)).Error }), c.event())
	}},
	{name: "an event in the transaction that is rolled back", handle: func(c call) error {
		return undo(c.outer(), func(tx *gorm.DB) error {
			return c.outbox.Enqueue(c.ctx, tx.Statement.ConnPool, idemoutbox.Message{Topic: c.id})
		})
	}},
	{name: "a write after a loop over rows", handle: func(c call) error {
		rows, err := c.openRows()
		if err != nil {
			return err
		}
		defer rows.Close()
		n := 0
		for rows.Next() {
			n++
		}
		return errors.Join(rows.Err(), c.add(c.outer(), fmt.Sprint(n, " rows")))
	}},

	{name: "reads in an errgroup", refusal: atOnce, byLuck: true, handle: func(c call) error {
		return c.inParallel(func(c call, note string) error {
			var read string
			if err := c.at(c.outer(), note).Select("note").Row().Scan(&read); err != nil || read == note {
				return err
			}
			return errOwn
		})
	}},
	{name: "writes and events in an errgroup", refusal: goroutines, byLuck: true, handle: func(c call) error {
		return c.inParallel(func(c call, note string) error { return errors.Join(c.debit(c.outer(), note), c.event()) })
	}},
	{name: "parallel transactions, of which one rolls back", refusal: goroutines, byLuck: true, handle: func(c call) error {
		_ = c.inParallel(func(_ call, note string) error {
			if note == "a" {
				return undo(c.outer(), func(tx *gorm.DB) error { return c.add(tx, "c") })
			}
			return c.outer().Transaction(func(tx *gorm.DB) error { return c.add(tx, "d") })
		})
		return nil
	}},
	{name: "a write in a loop over rows, whose error is ignored", refusal: atOnce, handle: func(c call) error {
		rows, err := c.openRows()
		if err != nil {
			return err
		}
		defer rows.Close()
		for rows.Next() {
			_ = c.debit(c.outer(), "a")
		}
		return rows.Err()
	}},
	{name: "a Rollback in a loop over rows", refusal: atOnce, handle: func(c call) error {
		tx := c.outer().Begin()
		err := c.add(tx, "c")
		rows, queryErr := c.openRows()
		if queryErr != nil {
			return queryErr
		}
		defer rows.Close()
		tx.Rollback()
		return errors.Join(err, rows.Err())
	}},
	{name: "an event before the Scan of a Row", refusal: atOnce, handle: func(c call) error {
		row := c.at(c.outer(), "a").Select("cents").Row()
		return errors.Join(c.event(), row.Scan(new(int)))
	}},
	{name: "a helper that begins on the outer handle", refusal: overlap, handle: func(c call) error {
		return c.outer().Transaction(func(*gorm.DB) error {
			tx := c.outer().Begin()
			defer tx.Rollback()
			return errors.Join(tx.Raw("SELECT 1").Row().Scan(new(int)), c.add(tx, "c"), tx.Commit().Error)
		})
	}},
	{name: "a Commit of an older transaction", refusal: overlap, handle: func(c call) error {
		tx := c.outer().Begin()
		return c.outer().Create(&entry{Msg: c.id, Note: "c", afterCreate: func(*gorm.DB) error { return tx.Commit().Error }}).Error
	}},
	{name: "a write in an older transaction", refusal: overlap, notOn: "SQLite", handle: func(c call) error {
		return c.outer().Transaction(func(tx *gorm.DB) error {
			return c.outer().Create(&entry{Msg: c.id, Note: "c", afterCreate: func(*gorm.DB) error { return c.add(tx, "d") }}).Error
		})
	}},
	{name: "a stricter isolation level", refusal: "lock the rows...pass that level to InSQLTx...Serializable", notOn: "SQLite", handle: func(c call) error {
		return c.outer().Transaction(func(tx *gorm.DB) error { return c.debit(tx, "a") }, &sql.TxOptions{Isolation: sql.LevelSerializable})
	}},
	{name: "an event before a deferred Rollback", refusal: undone, handle: func(c call) error {
		defer c.outer().Begin().Rollback()
		return c.event()
	}},
	{name: "a write before a deferred Rollback", refusal: undone, handle: func(c call) error {
		defer c.outer().Begin().Rollback()
		return c.add(c.outer(), "c")
	}},
	{name: "RETURNING before a deferred Rollback", refusal: undone, notOn: "MariaDB", handle: func(c call) error {
		defer c.outer().Begin().Rollback()
		return c.outer().Raw("INSERT INTO entries VALUES (?, 'c', 0) RETURNING note", c.id).Scan(new(string)).Error
	}},
	{name: "an event beside an inner rollback", refusal: undone, handle: func(c call) error {
		return c.outer().Transaction(func(tx *gorm.DB) error { return undo(tx, func(*gorm.DB) error { return c.event() }) })
	}},
	{name: "an update beside a lock", refusal: beside, notOn: "SQLite", handle: func(c call) error {
		return c.outer().Transaction(func(tx *gorm.DB) error { return errors.Join(c.lock(tx), c.debit(c.outer(), "b")) })
	}},
	{name: "a raw update beside a raw query", refusal: beside, handle: func(c call) error {
		return c.outer().Transaction(func(tx *gorm.DB) error {
			return errors.Join(tx.Raw("SELECT 1").Scan(new(int)).Error, c.outer().Exec("UPDATE entries SET cents = 0 WHERE msg = ?", c.id).Error)
		})
	}},
	{name: "Connection", refusal: otherConn, handle: func(c call) error {
		return c.outer().Connection(func(conn *gorm.DB) error {
			return errors.Join(conn.Session(&gorm.Session{}).Raw("SELECT 1").Row().Scan(new(int)), c.add(conn, "c"))
		})
	}},
	{name: "WithContext after Begin", refusal: otherConn, handle: func(c call) error {
		return c.orm.Transaction(func(tx *gorm.DB) error { return c.add(tx.WithContext(c.ctx), "c") })
	}},
	{name: "an early return without Rollback", refusal: leftOpen, handle: func(c call) error {
		return errors.Join(c.add(c.outer(), "c"), c.outer().Begin().Error)
	}},
	{name: "an early return without Close", refusal: leftRunning, handle: func(c call) error {
		err := c.add(c.outer(), "c")
		_, queryErr := c.openRows() //nolint:rowserrcheck,sqlclosecheck // that is the mistake
		return errors.Join(err, queryErr)
	}},
	{name: "rows that only the end of their context closes", refusal: leftRunning, handle: func(c call) error {
		var cancel context.CancelFunc
		c.ctx, cancel = context.WithCancel(c.ctx)
		rows, err := c.openRows() //nolint:rowserrcheck,sqlclosecheck // that is the mistake
		cancel()
		for closed := err; closed == nil; runtime.Gosched() {
			_, closed = rows.Columns()
		}
		return err
	}},
}

func TestAHandlerWorksAsOnThePoolOrCommitsNothing(t *testing.T) {
	each(t, func(t *testing.T, d database) {
		s := d.newService(t, gorm.Config{})
		for n, h := range handlers {
			if h.notOn == d.name {
				continue
			}
			t.Run(h.name, func(t *testing.T) {
				messages := testkit.ByTier(3, 10, 200)
				if h.byLuck { // only repetition lets the race detector see its goroutines meet
					messages = testkit.ByTier(3, 200, 200)
				}
				prefix := fmt.Sprintf("h%d-", n)
				ids := s.seed(t, prefix, 2+messages)
				onPool, failing, inInbox := ids[0], ids[1], ids[2:]
				untouched := s.rows(t, prefix)[onPool]

				ctx, cancel := context.WithCancel(t.Context())
				require.NoError(t, h.handle(call{s, ctx, onPool}))
				cancel()
				require.Error(t, s.do(t.Context(), nil, failing, func(ctx context.Context) error {
					return errors.Join(h.handle(call{s, ctx, failing}), errOwn)
				}))
				errs := make(map[string]error)
				for _, id := range inInbox {
					errs[id] = s.do(t.Context(), nil, id, func(ctx context.Context) error { return h.handle(call{s, ctx, id}) })
				}

				rows := s.rows(t, prefix)
				require.Equal(t, untouched, rows[failing], "a write was committed alone")
				for id, err := range errs {
					if h.refusal == "" || h.byLuck && err == nil {
						require.NoError(t, err)
						require.Equal(t, rows[onPool], rows[id])
						continue
					}
					for part := range strings.SplitSeq(h.refusal, "...") {
						require.ErrorContains(t, err, part)
					}
					require.False(t, idem.IsTransient(err), "a refusal uses an attempt: %v", err)
					require.Equal(t, untouched, rows[id])
				}
			})
		}
	})
}

// seed writes the entries of n messages, and returns their ids.
func (s *service) seed(t testing.TB, prefix string, n int) (ids []string) {
	var entries []entry
	for i := range n {
		id := fmt.Sprint(prefix, i)
		ids, entries = append(ids, id), append(entries, entry{Msg: id, Note: "a", Cents: 100}, entry{Msg: id, Note: "b", Cents: 100})
	}
	require.NoError(t, s.orm.Create(entries).Error)
	return ids
}
