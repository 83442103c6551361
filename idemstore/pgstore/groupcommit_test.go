package pgstore

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/groupcommit"
	"github.com/idem-go/idem/idemstore/internal/storetest"
	"github.com/idem-go/idem/idemstore/pgstore/internal/pgtest"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/batch"
	"github.com/idem-go/idem/internal/testkit"
)

// groupingStore sends every claim and completion that it can in a group, even if it is the only one.
type groupingStore struct{ *Store }

func alwaysGroup(s *Store) groupingStore {
	s.groups.writing.Store(maxUngrouped)
	return groupingStore{s}
}

func (s groupingStore) Claim(ctx context.Context, c idemstore.Claim, lease time.Duration) (bool, error) {
	return s.Store.Claim(groupcommit.Allow(ctx), c, lease)
}

func (s groupingStore) Complete(ctx context.Context, c idemstore.Claim, result []byte, keep time.Duration) error {
	return s.Store.Complete(groupcommit.Allow(ctx), c, result, keep)
}

// groupTest is a store whose groups have exactly the size that the test wants.
type groupTest struct {
	*app
	formed chan struct{} // gets a value for each group
}

func newGroupTest(t *testing.T, size int, change ...func(*pgxpool.Config)) *groupTest {
	g := &groupTest{app: newApp(t, change...), formed: make(chan struct{}, 100)}
	alwaysGroup(g.Store)
	g.groups.overflow = nil
	g.sweeper.Delete = deleteNothing // it would lock expired rows
	// A placeholder stays in flight, so the writes after it linger until their group is full.
	g.groups.batcher = batch.New(batch.Limits{Size: size, InFlight: 2, Linger: time.Hour},
		func(ctx context.Context, queued []queuedWrite) ([]batch.Result[groupOutcome], error) {
			g.formed <- struct{}{}
			if isPlaceholder := queued[0].ctx == nil; isPlaceholder {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return g.groups.send(ctx, queued)
		})
	go func() { _, _ = g.groups.batcher.Do(t.Context(), queuedWrite{}) }()
	<-g.formed
	return g
}

type writeResult struct {
	written bool
	err     error
}

var wasWritten, wasRefused = writeResult{written: true}, writeResult{}

// start starts a write, and returns a function that waits for its result.
func (g *groupTest) start(ctx context.Context, w claimWrite) func() writeResult {
	result := make(chan writeResult, 1)
	go func() {
		ctx, cancel := context.WithTimeout(groupcommit.Allow(ctx), testkit.Patience)
		defer cancel()
		written, err := g.write(ctx, w)
		result <- writeResult{written, err}
	}()
	return func() writeResult { return <-result }
}

// seed writes w outside any group.
func (g *groupTest) seed(w claimWrite) claimWrite {
	written, err := g.writeAlone(g.t.Context(), w)
	require.NoError(g.t, err)
	require.True(g.t, written)
	return w
}

// lock runs sql in a transaction, which unlock rolls back.
func (g *groupTest) lock(sql string, args ...any) (unlock func()) {
	tx, err := g.admin.Begin(g.t.Context())
	require.NoError(g.t, err)
	unlock = func() { _ = tx.Rollback(context.Background()) }
	g.t.Cleanup(unlock)
	_, err = tx.Exec(g.t.Context(), sql, args...)
	require.NoError(g.t, err)
	return unlock
}

func claiming(name string) claimWrite {
	c := claimOf(name)
	c.Token = idemstore.NewToken()
	return claimWrite{claim: c, ttl: long}
}

func completing(w claimWrite) claimWrite {
	return claimWrite{claim: w.claim, done: true, ttl: 2 * long}
}

// commits counts the transactions that wrote the rows of the table.
func (a *app) commits() int { return a.count("(SELECT DISTINCT xmin::text FROM idem_claims) t") }

func TestGroupsKeepTheContractOfAStore(t *testing.T) {
	inEachWay(t, func(t *testing.T, way func(*pgxpool.Config)) {
		s := alwaysGroup(newApp(t, way).Store)
		idemtest.TestStore(t, func(*testing.T) idemstore.Store { return s })
		require.Empty(t, logged.Lines("a group of claims failed", s.schema))
	})
}

// In a group too, a claim isn't won a second time by its own token.
func TestAGroupHasOneCommitAndAResultForEachWrite(t *testing.T) {
	inEachWay(t, func(t *testing.T, way func(*pgxpool.Config)) {
		g := newGroupTest(t, 8, way)
		g.seed(claiming("expired"))
		g.exec("UPDATE idem_claims SET expires_at = now()")
		g.seed(claiming("taken"))
		g.seed(claiming("lost"))
		g.lock("SELECT pg_advisory_xact_lock($1)", g.locks.Key(claimOf("in a transaction").ID))
		accepted := []claimWrite{claiming("new"), claiming("expired"), completing(g.seed(claiming("mine"))), completing(claiming("absent"))}
		refused := []claimWrite{claiming("taken"), g.seed(claiming("repeated")), completing(claiming("lost")), claiming("in a transaction")}
		results := map[idemstore.ID]func() writeResult{}
		for _, w := range append(accepted, refused...) {
			results[w.claim.ID] = g.start(t.Context(), w)
		}
		for i, w := range refused {
			require.Equal(t, wasRefused, results[w.claim.ID](), i)
		}
		for i, w := range accepted {
			require.Equal(t, wasWritten, results[w.claim.ID](), i)
			rec, _, err := g.Lookup(t.Context(), w.claim.ID)
			require.NoError(t, err)
			require.InDelta(t, w.ttl, rec.Left, float64(time.Minute))
			require.Equal(t, idemstore.Record{Claim: w.claim, Done: w.done, Left: rec.Left}, rec)
		}
		require.Equal(t, 3+1, g.commits(), "three rows from before, and the group")

		var timeout string
		require.NoError(t, g.pool.QueryRow(t.Context(), "SHOW lock_timeout").Scan(&timeout))
		require.Equal(t, "0", timeout, "the session is as it was")
	})
}

func TestALockedRowDoesNotHoldUpItsGroup(t *testing.T) {
	inEachWay(t, func(t *testing.T, way func(*pgxpool.Config)) {
		g := newGroupTest(t, 2, way)
		for sql, w := range map[string]claimWrite{
			"SELECT FROM idem_claims WHERE id = $1 FOR UPDATE":               completing(g.seed(claiming("selected"))),
			"DELETE FROM idem_claims WHERE id = $1":                          completing(g.seed(claiming("deleted"))),
			"INSERT INTO idem_claims VALUES ($1, '', '', true, NULL, now())": claiming("inserted"),
		} {
			unlock := g.lock(sql, w.claim.ID[:])
			locked, other := g.start(t.Context(), w), g.start(t.Context(), claiming(sql))
			require.Equal(t, wasWritten, other(), sql)
			unlock()
			require.Equal(t, wasWritten, locked(), sql)
		}
		require.Empty(t, logged.Lines("a group of claims failed", g.schema))
	})
}

func TestAnErrorInAGroupStaysWithItsWrite(t *testing.T) {
	for name, timing := range map[string]string{"in the statement": "IMMEDIATE", "at the commit": "DEFERRED"} {
		t.Run(name, func(t *testing.T) {
			inEachWay(t, func(t *testing.T, way func(*pgxpool.Config)) {
				g := newGroupTest(t, 2, way)
				g.exec("ALTER TABLE idem_claims ADD UNIQUE (token) DEFERRABLE INITIALLY " + timing)
				w := claiming("bad")
				w.claim.Token = g.seed(claiming("before")).claim.Token
				bad, good := g.start(t.Context(), w), g.start(t.Context(), claiming("good"))
				require.ErrorContains(t, bad().err, "23505")
				require.Equal(t, wasWritten, good())
				require.Equal(t, 2, g.claims())
				require.Len(t, logged.Lines("a group of claims failed", g.schema), 1)
			})
		})
	}
}

func TestADeadlineInAGroupStaysWithItsWrite(t *testing.T) {
	t.Parallel()
	g := newGroupTest(t, 2)
	unlock := g.lock("LOCK idem_claims")
	patient := g.start(t.Context(), claiming("patient"))
	for len(g.formed) == 0 { // on a busy machine the deadline may pass before the group forms
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		result := g.start(ctx, claiming("hasty"))()
		cancel()
		require.ErrorIs(t, result.err, context.DeadlineExceeded)
	}
	unlock()
	require.Equal(t, wasWritten, patient())
}

func TestStalledGroupsDoNotHoldUpLaterWrites(t *testing.T) {
	t.Parallel()
	g := &groupTest{app: newApp(t, pgtest.MaxConns(8))}
	alwaysGroup(g.Store)
	// Completions stall beyond the reach of lock_timeout, as on a dead connection.
	g.exec("CREATE TABLE gate ()")
	g.exec(`CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0 SET search_path FROM CURRENT
		AS 'BEGIN PERFORM FROM gate; RETURN NEW; END'`)
	g.exec("CREATE TRIGGER stall BEFORE INSERT ON idem_claims FOR EACH ROW WHEN (NEW.done) EXECUTE FUNCTION stall()")
	unlock := g.lock("LOCK gate")
	var stalled []func() writeResult
	for i := range 3 {
		stalled = append(stalled, g.start(t.Context(), completing(claiming(fmt.Sprint(i)))))
		g.await(len(stalled), "pg_locks WHERE relation = 'gate'::regclass AND NOT granted")
	}
	require.Equal(t, wasWritten, g.start(t.Context(), claiming("later"))())
	unlock()
	for _, result := range stalled {
		require.Equal(t, wasWritten, result())
	}
}

func TestAGroupLeavesOutAWriteThatIsMovingToTheOverflow(t *testing.T) {
	a := newApp(t)
	left := make(chan struct{})
	moving := queuedWrite{ctx: t.Context(), write: claiming("moving"), leave: time.AfterFunc(0, func() { close(left) })}
	staying := queuedWrite{ctx: t.Context(), write: claiming("staying"), leave: time.NewTimer(time.Hour)}
	<-left
	results, err := a.groups.send(t.Context(), []queuedWrite{moving, staying})
	require.NoError(t, err)
	require.Equal(t, []batch.Result[groupOutcome]{{Value: groupLeftOut}, {Value: groupWritten}}, results)
	require.Equal(t, 1, a.claims())
	require.False(t, staying.leave.Stop(), "a write that was sent can't move any more")
}

func TestAGroupWritesNothingForACallerThatLeftBeforeItWasSent(t *testing.T) {
	g := newGroupTest(t, 2, pgtest.MaxConns(1))
	conn, err := g.pool.Acquire(t.Context())
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	gone, other := g.start(ctx, claiming("gone")), g.start(t.Context(), claiming("other"))
	<-g.formed
	cancel()
	assert.ErrorIs(t, gone().err, context.Canceled)
	conn.Release()
	require.Equal(t, wasWritten, other())
	require.Equal(t, 1, g.claims())
}

func TestTheSameIDTwiceInAGroup(t *testing.T) {
	inEachWay(t, func(t *testing.T, way func(*pgxpool.Config)) {
		g := newGroupTest(t, 2, way)
		winner, loser := claiming("a"), claiming("a")
		first, second := g.start(t.Context(), winner), g.start(t.Context(), loser)
		results := []writeResult{first(), second()}
		require.ElementsMatch(t, []writeResult{wasWritten, wasRefused}, results)
		if results[1].written {
			winner, loser = loser, winner
		}
		for range 10 { // in either order
			first, second = g.start(t.Context(), completing(winner)), g.start(t.Context(), completing(loser))
			require.Equal(t, []writeResult{wasWritten, wasRefused}, []writeResult{first(), second()})
		}
		first, second = g.start(t.Context(), completing(winner)), g.start(t.Context(), completing(winner))
		require.Equal(t, []writeResult{wasWritten, wasWritten}, []writeResult{first(), second()})
		require.Empty(t, logged.Lines("a group of claims failed", g.schema))
	})
}

func TestAGroupWhoseResponseIsLostIsRepeated(t *testing.T) {
	proxy := pgtest.NewProxy(t, pgtest.Addr())
	g := newGroupTest(t, 2, proxy.Use())
	var cut atomic.Bool
	proxy.Judge(func(m pgtest.Message) pgtest.Verdict {
		if !m.FromClient && bytes.HasPrefix(m.Body, []byte("INSERT 0 2")) && !cut.Swap(true) {
			return pgtest.CutBefore
		}
		return pgtest.Pass
	})
	w := claiming("a")
	claim, completion := g.start(t.Context(), w), g.start(t.Context(), completing(claiming("b")))
	require.Equal(t, wasWritten, completion())
	require.NoError(t, claim().err)
	require.True(t, cut.Load())
	require.Equal(t, 1, g.count("idem_claims WHERE token = $1", w.claim.Token[:]), "the guard's lookup finds its own claim")
}

// Three replicas, one of them without group commit, get the same messages in different orders.
func TestOverlappingGroupsRunEachMessageOnce(t *testing.T) {
	inEachWay(t, func(t *testing.T, way func(*pgxpool.Config)) {
		a := newApp(t, way, pgtest.MaxConns(3))
		a.groups = nil
		newReplica := func() *Store {
			return New(pgtest.Pool(t, testkit.Postgres.URL(), way, pgtest.MaxConns(3)), WithSchema(a.schema))
		}
		var runs [100]atomic.Int64
		var deliveries sync.WaitGroup
		random := rand.New(rand.NewPCG(1, 2))
		for _, store := range []*Store{newReplica(), newReplica(), a.Store} {
			guard, err := idemstore.NewGuard(storetest.Patient(store), "billing", idemstore.FailClosed(), idemstore.WithLease(long))
			require.NoError(t, err)
			for _, i := range random.Perm(len(runs)) {
				deliveries.Go(func() {
					_, err := idem.Do(t.Context(), guard, idem.ID(fmt.Sprint(i)), func(context.Context) error {
						runs[i].Add(1)
						return nil
					})
					assert.NoError(t, err)
				})
			}
		}
		deliveries.Wait()
		for i := range runs {
			require.EqualValues(t, 1, runs[i].Load(), "message %d", i)
		}
		require.Equal(t, len(runs), a.count("idem_claims WHERE done"))
	})
}

func TestOnlyTheCallsOfAGuardAreGrouped(t *testing.T) {
	g := newGroupTest(t, 1)
	_, err := (&idemstore.ClaimFirst{Store: storetest.Patient(g.Store)}).Run(t.Context(), claimOf("a"), long, g.pay)
	require.NoError(t, err)
	require.Empty(t, g.formed)

	guard, err := idemstore.NewGuard(storetest.Patient(g.Store), "billing", idemstore.FailClosed())
	require.NoError(t, err)
	_, err = idem.Do(t.Context(), guard, idem.ID("a"), func(context.Context) error { return nil })
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(g.formed), 2, "the claim and the completion")
}

func TestALoneWriteIsNotGrouped(t *testing.T) {
	g := newGroupTest(t, 1)
	g.groups.writing.Store(0)
	require.Equal(t, wasWritten, g.start(t.Context(), claiming("a"))())
	require.Empty(t, g.formed)
}

func TestConnectionsThatArePreparedForACallerAreNotGrouped(t *testing.T) {
	a := newApp(t, func(cfg *pgxpool.Config) {
		cfg.PrepareConn = func(context.Context, *pgx.Conn) (bool, error) { return true, nil }
	})
	require.Nil(t, a.groups)
}
