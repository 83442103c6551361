package sqlstore_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	. "github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/testkit"
)

// The tests of clusters have replicas of a bank, in which each payment credits an account.
const accounts = 16

// accountOf gives neighbouring payments the same account, so that their transactions conflict.
func accountOf(payment int) int { return payment / 3 % accounts }

func createBank(t *testing.T, db *sql.DB) {
	require.NoError(t, execScript(t.Context(), db,
		"CREATE TABLE accounts (id bigint PRIMARY KEY, cents bigint NOT NULL)",
		"CREATE TABLE entries (account bigint, payment bigint, run bigint, PRIMARY KEY (payment, run))"))
	for id := range accounts {
		require.NoError(t, execScript(t.Context(), db, fmt.Sprintf("INSERT INTO accounts (id, cents) VALUES (%d, 0)", id)))
	}
}

var bankRuns atomic.Int64

// credit is the work of a payment.
func credit(ctx context.Context, tx Tx, n int) error {
	return execScript(ctx, tx,
		fmt.Sprintf("INSERT INTO entries (account, payment, run) VALUES (%d, %d, %d)", accountOf(n), n, bankRuns.Add(1)),
		fmt.Sprintf("UPDATE accounts SET cents = cents + 1 WHERE id = %d", accountOf(n)))
}

// payFunc tries payment n once. It returns nil for an ack or a 2xx, and a transient error if no attempt is used.
type payFunc func(ctx context.Context, n int) error

// ways make a replica that does work once for each payment.
var ways = map[string]func(t *testing.T, runner idemstore.Runner, work payFunc) payFunc{
	"Inbox": func(_ *testing.T, runner idemstore.Runner, work payFunc) payFunc {
		return deliver(idemstore.Inbox(runner, "bank", func(ctx context.Context, d *inboxtest.Delivery) error {
			return work(ctx, number(d.ID))
		}))
	},
	"BatchInbox": func(_ *testing.T, runner idemstore.Runner, work payFunc) payFunc {
		return deliver(idemstore.BatchInbox(runner, "bank", func(ctx context.Context, batch []*inboxtest.Delivery) error {
			for _, d := range batch {
				if err := work(ctx, number(d.ID)); err != nil {
					return err
				}
			}
			return nil
		}, idem.BatchOptions{}))
	},
	"Do": func(_ *testing.T, runner idemstore.Runner, work payFunc) payFunc {
		return func(ctx context.Context, n int) error {
			_, err := idemstore.Do(ctx, runner, "bank", idem.ID(strconv.Itoa(n)), func(ctx context.Context) error { return work(ctx, n) })
			return err
		}
	},
	"idemhttp": func(t *testing.T, runner idemstore.Runner, work payFunc) payFunc {
		endpoint, err := idemhttp.New(runner, "bank", idemhttp.Policy{Scope: func(*http.Request) string { return "customer" }, Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		handler := endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if err := work(r.Context(), number(r.Header.Get("Idempotency-Key"))); err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
			}
		}))
		return func(ctx context.Context, n int) error {
			w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodPost, "/", nil)
			r.Header.Set("Idempotency-Key", strconv.Itoa(n))
			if handler.ServeHTTP(w, r); w.Code != http.StatusOK {
				return idem.Transient(fmt.Errorf("%d: %s", w.Code, w.Body))
			}
			return nil
		}
	},
}

func deliver(handle inboxtest.Handler) payFunc {
	return func(ctx context.Context, n int) error {
		if err := handle(ctx, &inboxtest.Delivery{ID: strconv.Itoa(n)}); err != nil && !errors.Is(err, idem.ErrDuplicate) {
			return err
		}
		return nil
	}
}

func number(id string) int {
	n, _ := strconv.Atoi(id)
	return n
}

// payAll gives each payment to one replica, and each fourth to all at once. Each try is repeated until
// it succeeds. It returns the errors that would have used an attempt.
func payAll(t *testing.T, replicas []payFunc, payments int) (attempts []string) {
	var failures testkit.List
	var next, retries atomic.Int64
	insist := func(pay payFunc, n int) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*testkit.Patience)
		defer cancel()
		for err := pay(ctx, n); err != nil && assert.NoError(t, ctx.Err(), "payment %d: %v", n, err); err = pay(ctx, n) {
			if retries.Add(1); !idem.IsTransient(err) {
				failures.Add(err.Error())
			}
			time.Sleep(rand.N(20 * time.Millisecond)) // a Receiver's backoff, without which copies that conflict would spin
		}
	}
	var workers sync.WaitGroup
	for range 8 {
		workers.Go(func() {
			for n := int(next.Add(1)) - 1; n < payments && !t.Failed(); n = int(next.Add(1)) - 1 {
				var copies sync.WaitGroup
				for i, pay := range replicas {
					if n%4 == 0 || n%len(replicas) == i {
						copies.Go(func() { insist(pay, n) })
					}
				}
				copies.Wait()
			}
		})
	}
	workers.Wait()
	t.Logf("%d payments took %d retries", payments, retries.Load())
	return slices.Compact(failures.Items())
}

// checkBooks expects each of the payments once.
func checkBooks(t *testing.T, db *sql.DB, payments int) {
	t.Helper()
	var entries, different, cents int
	require.NoError(t, db.QueryRowContext(t.Context(), "SELECT count(*), count(DISTINCT payment) FROM entries").Scan(&entries, &different))
	require.NoError(t, db.QueryRowContext(t.Context(), "SELECT sum(cents) FROM accounts").Scan(&cents))
	assert.Zero(t, payments-different, "lost")
	assert.Zero(t, entries-different, "doubled")
	assert.Equal(t, entries, cents, "half done")
}
