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

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

// checkPIN is the middleware that docs/http.md describes. It knows nothing of idem.
func checkPIN(pool *pgxpool.Pool, isRight func(*http.Request) bool, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, owner, allowed := r.Context(), tenantAndUser(r), false
		err := pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			var wrong int
			err := tx.QueryRow(ctx, `SELECT wrong_pins FROM accounts WHERE owner = $1 FOR NO KEY UPDATE`, owner).Scan(&wrong)
			if err != nil || wrong >= 3 {
				return err
			}
			if allowed = isRight(r); !allowed {
				_, err = tx.Exec(ctx, `UPDATE accounts SET wrong_pins = wrong_pins + 1 WHERE owner = $1`, owner)
			}
			return err
		})
		switch {
		case err != nil:
			http.Error(w, "try again", http.StatusInternalServerError)
		case !allowed:
			http.Error(w, "the PIN is wrong, or the account is locked", http.StatusForbidden)
		default:
			next.ServeHTTP(w, r)
		}
	})
}

// behindPIN puts checkPIN in front of an endpoint. Each client hangs up while its PIN is checked.
func behindPIN(p *paymentRig, endpoint http.Handler, accept func(pin string) bool) (try func(key, pin string) int) {
	p.exec("CREATE TABLE accounts AS SELECT 'north/ann' AS owner, 0 AS wrong_pins")
	pool := p.admin
	return func(key, pin string) int {
		ctx, hangUp := context.WithCancel(context.WithValue(p.Context(), callerKey{}, caller{"north", "ann"}))
		defer hangUp()
		isRight := func(r *http.Request) bool {
			hangUp()
			return accept(r.Header.Get("Pin"))
		}
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodPost, "/payments", strings.NewReader("cents=500"))
		r.Header = http.Header{"Content-Type": {"application/x-www-form-urlencoded"}, "Idempotency-Key": {key}, "Pin": {pin}}
		detach(checkPIN(pool, isRight, endpoint), testkit.Patience).ServeHTTP(w, r)
		return w.Code
	}
}

// inTxEndpoint returns the payment of docs/http.md, which has its own table.
func (p *paymentRig) inTxEndpoint() http.Handler {
	p.exec("DROP TABLE payments; CREATE TABLE payments (number serial, cents int)")
	mux := http.NewServeMux()
	require.NoError(p, routePayments(p.Context(), mux, p.admin))
	return mux
}

func TestTheManualsLimitOnWrongPINsHoldsForConcurrentGuesses(t *testing.T) {
	for runner, endpoint := range map[string]func(*paymentRig) http.Handler{
		"InTx":       (*paymentRig).inTxEndpoint,
		"ClaimFirst": func(p *paymentRig) http.Handler { return p.replica(nil).mux },
	} {
		t.Run(runner, func(t *testing.T) {
			p := newPaymentRig(t)
			var checked atomic.Int32
			try := behindPIN(p, endpoint(p), func(pin string) bool {
				checked.Add(1)
				return pin == "4711"
			})
			var payments, guesses sync.WaitGroup
			for n := range 10 { // more than the pool has connections
				payments.Go(func() { assert.Less(t, try(fmt.Sprint("payment", n), "4711"), 300) })
			}
			payments.Wait()
			checked.Store(0)
			for n := range 30 {
				guesses.Go(func() { assert.Equal(t, http.StatusForbidden, try(fmt.Sprint("guess", n), fmt.Sprint(n))) })
			}
			guesses.Wait()
			assert.Equal(t, http.StatusForbidden, try("too late", "4711"))
			assert.EqualValues(t, 3, checked.Load())
			assert.Len(t, p.column("SELECT cents::text FROM payments"), 10)
		})
	}
}

func TestARetryWithANewOneTimeCodePaysOnce(t *testing.T) {
	statuses := func(p *paymentRig, endpoint http.Handler) []int {
		unused := map[string]bool{"first": true, "second": true}
		try := behindPIN(p, endpoint, func(code string) bool {
			defer delete(unused, code)
			return unused[code]
		})
		return []int{try("k1", "mistyped"), try("k1", "first"), try("k1", "first"), try("k1", "second")}
	}
	t.Run("InTx, whose response is lost", func(t *testing.T) {
		p := newPaymentRig(t)
		assert.Equal(t, []int{403, 201, 403, 201}, statuses(p, p.inTxEndpoint()))
		assert.Equal(t, []string{"500"}, p.column("SELECT cents::text FROM payments"))
	})
	t.Run("ClaimFirst, whose charge times out", func(t *testing.T) {
		p := newPaymentRig(t)
		r := p.replica(func(context.Context, *paymentReplica, string) error {
			if p.calls == 1 {
				return context.DeadlineExceeded
			}
			return nil
		})
		assert.Equal(t, []int{403, 502, 403, 200}, statuses(p, r.mux))
		p.requireBooks("paid")
	})
}
