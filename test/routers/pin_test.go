package routers

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore/pgstore"
)

// requirePIN is the manual's limit on wrong PINs. It runs inside the endpoint.
func requirePIN(pool *pgxpool.Pool, isRight func(*http.Request) bool, transfer http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, owner := r.Context(), tenantAndUser(r)
		db := pgstore.DB(ctx, pool)
		var wrong int
		// The lock lasts until the commit, so concurrent guesses see each other's counts.
		err := db.QueryRow(ctx, `SELECT wrong_pins FROM accounts WHERE owner = $1 FOR NO KEY UPDATE`, owner).Scan(&wrong)
		switch {
		case err != nil:
			http.Error(w, "try again", http.StatusInternalServerError)
		case wrong >= 3:
			http.Error(w, "the account is locked", http.StatusForbidden)
		case isRight(r):
			transfer(w, r)
		default:
			if _, err := db.Exec(ctx, `UPDATE accounts SET wrong_pins = wrong_pins + 1 WHERE owner = $1`, owner); err != nil {
				http.Error(w, "try again", http.StatusInternalServerError)
				return
			}
			w.Header().Set("Refusal", "wrong-pin")
			w.WriteHeader(http.StatusOK) // commits the count
		}
	}
}

// refusalWriter is for middleware outside the endpoint, which turns a refusal's 200 into 403.
type refusalWriter struct{ http.ResponseWriter }

func (w refusalWriter) WriteHeader(status int) {
	if w.Header().Get("Refusal") != "" {
		status = http.StatusForbidden
	}
	w.ResponseWriter.WriteHeader(status)
}

func TestTheManualsLimitOnWrongPINsHoldsForConcurrentGuesses(t *testing.T) {
	pool, store := openDatabase(t)
	_, err := pool.Exec(t.Context(), "CREATE TABLE accounts AS SELECT 'north/ann' AS owner, 0 AS wrong_pins")
	require.NoError(t, err)
	endpoint, err := idemhttp.New(store.InTx(pgx.TxOptions{}), "transfer", idemhttp.Policy{Scope: tenantAndUser})
	require.NoError(t, err)
	type hangUpKey struct{}
	var checked atomic.Int32
	isRight := func(r *http.Request) bool {
		checked.Add(1)
		r.Context().Value(hangUpKey{}).(context.CancelFunc)() // a guesser doesn't wait to be counted
		return r.FormValue("pin") == "4711"
	}
	transfer := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusCreated) }
	mux := http.NewServeMux()
	mux.Handle("POST /transfers", detach(endpoint.Handler(requirePIN(pool, isRight, transfer)), 10*time.Second))
	try := func(key, pin string) int {
		ctx, hangUp := context.WithCancel(context.WithValue(t.Context(), callerKey{}, caller{"north", "ann"}))
		defer hangUp()
		ctx = context.WithValue(ctx, hangUpKey{}, hangUp)
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodPost, "/transfers", strings.NewReader("pin="+pin))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.Header.Set("Idempotency-Key", key)
		mux.ServeHTTP(refusalWriter{w}, r)
		return w.Code
	}
	require.Equal(t, http.StatusCreated, try("right", "4711"))
	checked.Store(0)

	for _, round := range []string{"guesses", "their retries"} {
		var guesses sync.WaitGroup
		for n := range 30 {
			guesses.Go(func() { assert.Equal(t, http.StatusForbidden, try(fmt.Sprint("k", n), fmt.Sprint(n)), round) })
		}
		guesses.Wait()
	}
	assert.Equal(t, http.StatusForbidden, try("too late", "4711"))
	assert.EqualValues(t, 3, checked.Load())
}
