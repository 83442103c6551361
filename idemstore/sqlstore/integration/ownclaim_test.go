package sqlstore_test

import (
	"context"
	"database/sql"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

func TestWorkThatClaimsItsOwnID(t *testing.T) {
	each(t, func(t *testing.T, d database) {
		a, elsewhere := newApp(t, d), newApp(t, d)
		impatient := New(a.db, d.dialect, WithCallTimeout(100*time.Millisecond))
		ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
		defer cancel()
		do := func(ctx context.Context, s *Store, id idem.Identity) (bool, error) {
			return idemstore.Do(ctx, s.InSQLTx(nil), "billing", id, func(context.Context) error { return nil })
		}
		firstAlone := func(ctx context.Context, s *Store, db *sql.DB, id idem.Identity) (first bool, err error) {
			err = plain(db)(ctx, func(ctx context.Context, tx Tx) error {
				first, err = s.First(ctx, tx, "billing", id)
				return err
			})
			return first, err
		}
		const refused, isNew, isDuplicate = "refused", "new", "duplicate"
		for _, inner := range []struct {
			name, want string
			claim      func(ctx context.Context, id idem.Identity) (bool, error)
		}{
			{"Do", refused, func(ctx context.Context, id idem.Identity) (bool, error) { return do(ctx, a.Store, id) }},
			{"Do on a second store", refused, func(ctx context.Context, id idem.Identity) (bool, error) {
				return do(ctx, impatient, id)
			}},
			{"First", refused, func(ctx context.Context, id idem.Identity) (bool, error) {
				return a.First(ctx, DB(ctx, a.db), "billing", id)
			}},
			{"FirstBatch", refused, func(ctx context.Context, id idem.Identity) (bool, error) {
				_, err := New(a.db, d.dialect).FirstBatch(ctx, DB(ctx, a.db), "billing", []idem.Identity{{ID: "other"}, id})
				return false, err
			}},
			{"First in a second transaction", refused, func(ctx context.Context, id idem.Identity) (bool, error) {
				if d.name == "SQLite" { // it would wait for the busy timeout
					return a.First(ctx, DB(ctx, a.db), "billing", id)
				}
				return firstAlone(ctx, impatient, a.db, id)
			}},
			{"First of another consumer", isNew, func(ctx context.Context, id idem.Identity) (bool, error) {
				return a.First(ctx, DB(ctx, a.db), "shipping", id)
			}},
			{"Do in another database", isNew, func(ctx context.Context, id idem.Identity) (bool, error) { return do(ctx, elsewhere.Store, id) }},
			{"First twice in another database", isDuplicate, func(ctx context.Context, id idem.Identity) (bool, error) {
				first, err := firstAlone(ctx, elsewhere.Store, elsewhere.db, id)
				require.NoError(t, err)
				require.True(t, first)
				return firstAlone(ctx, elsewhere.Store, elsewhere.db, id)
			}},
		} {
			for _, around := range []string{"Do", "a batch"} {
				t.Run(inner.name+" in "+around, func(t *testing.T) {
					id, got := idem.Identity{ID: t.Name()}, ""
					work := func(ctx context.Context) error {
						first, err := inner.claim(ctx, id)
						got = map[bool]string{true: isNew, false: isDuplicate}[first]
						return err
					}
					var err error
					if around == "Do" {
						_, err = idemstore.Do(ctx, a.InSQLTx(nil), "billing", id, work)
					} else {
						err = a.InSQLTx(nil).(idemstore.BatchRunner).RunBatch(ctx, "billing", []idem.Identity{id}, long,
							func(ctx context.Context, _ []bool) error { return work(ctx) })
					}
					if inner.want == refused {
						require.ErrorContains(t, err, "has claimed the same ID; remove the inner")
						require.NoError(t, ctx.Err(), "the work has waited for itself")
						return
					}
					require.NoError(t, err)
					require.Equal(t, inner.want, got)
				})
			}
		}
	})
}

func TestAnEventUnderAnInnerClaimFirstIsWarnedOf(t *testing.T) {
	t.Parallel()
	var log testkit.Log
	db := openSQLite(t)
	store, calls := New(db, SQLite, WithLogger(log.Logger())), &idemstore.ClaimFirst{Store: idemstore.NewMemory()}
	defer calls.Close(t.Context())
	outbox := store.Outbox("events")
	require.NoError(t, errors.Join(store.Migrate(t.Context()), outbox.Migrate(t.Context())))
	enqueue := func(ctx context.Context) ([]byte, error) {
		return nil, errors.Join(
			outbox.Enqueuer(db).Enqueue(ctx, idemoutbox.Message{Topic: "paid"}),
			outbox.Enqueue(ctx, DB(ctx, db), idemoutbox.Message{Topic: "paid"}),
		)
	}
	nest := func(outer, inner idemstore.Runner) {
		_, err := outer.Run(t.Context(), claimOf(testkit.Name()), long, func(ctx context.Context) ([]byte, error) {
			_, err := inner.Run(ctx, claimOf(testkit.Name()), long, enqueue)
			return nil, err
		})
		require.NoError(t, err)
	}
	nest(calls, store.InSQLTx(nil))
	require.Empty(t, log.String())
	nest(store.InSQLTx(nil), calls)
	nest(store.InTx(plain(db)), calls)
	require.Len(t, log.Lines("under ClaimFirst", "ownclaim_test.go"), 2, log.String())

	enqueue = func(ctx context.Context) ([]byte, error) { return nil, BeginFunc(ctx, db, nil, succeeds) }
	before := len(log.Lines("under ClaimFirst"))
	nest(store.InSQLTx(nil), calls)
	require.Len(t, log.Lines("under ClaimFirst"), before+1, log.String())
}
