package routers

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
)

// Each client hangs up while the handler runs.
func TestTheManualsScopeAndDetach(t *testing.T) {
	pool, store := openDatabase(t)
	endpoint, err := idemhttp.New(store.InTx(pgx.TxOptions{}), "create-payment", idemhttp.Policy{Scope: tenantAndUser})
	require.NoError(t, err)
	var hangUp func()
	create := endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		hangUp()
		if _, err := pgstore.DB(r.Context(), pool).Exec(r.Context(), "INSERT INTO payments VALUES ('manual')"); err != nil {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		w.WriteHeader(http.StatusCreated)
	}))
	paymentsAfter := func(h http.Handler, tenant string) (n int) {
		ctx, cancel := context.WithCancel(context.WithValue(t.Context(), callerKey{}, caller{tenant, "ann"}))
		defer cancel()
		hangUp = cancel
		r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/payments", nil)
		r.Header.Set("Idempotency-Key", "k1")
		h.ServeHTTP(httptest.NewRecorder(), r)
		require.NoError(t, pool.QueryRow(t.Context(), "SELECT count(*) FROM payments WHERE test = 'manual'").Scan(&n))
		return n
	}
	assert.Zero(t, paymentsAfter(create, "north"), "the hang-up rolls back")
	detached := detach(create, testkit.Patience)
	assert.Equal(t, 1, paymentsAfter(detached, "south"))
	assert.Equal(t, 1, paymentsAfter(detached, "south"), "a retry is replayed")
	assert.Equal(t, 2, paymentsAfter(detached, "west"), "another tenant has its own keys")
}
