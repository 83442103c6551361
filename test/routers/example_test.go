package routers

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/redis/go-redis/v9"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemstore/redisstore"
)

type callerKey struct{}

type caller struct{ tenant, user string }

// tenantAndUser returns the owner of a request's key, or "" if the request isn't authenticated.
func tenantAndUser(r *http.Request) string {
	c, ok := r.Context().Value(callerKey{}).(caller) // from your authentication
	if !ok {
		return ""
	}
	return url.PathEscape(c.tenant) + "/" + c.user
}

// detach lets a request finish after its client has hung up.
func detach(next http.Handler, timeout time.Duration) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), timeout)
		defer cancel()
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

func routePayments(ctx context.Context, mux *http.ServeMux, pool *pgxpool.Pool) error {
	create := func(w http.ResponseWriter, r *http.Request) {
		ctx, number := r.Context(), 0
		cents, err := strconv.Atoi(r.FormValue("cents"))
		if err != nil || cents < 1 {
			http.Error(w, "cents must be a positive number", http.StatusBadRequest)
			return
		}
		err = pgstore.DB(ctx, pool).QueryRow(ctx, `INSERT INTO payments (cents) VALUES ($1) RETURNING number`, cents).Scan(&number)
		if err != nil {
			http.Error(w, "try again", http.StatusInternalServerError) // rolls back
			return
		}
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusCreated) // commits
		_ = json.NewEncoder(w).Encode(map[string]int{"payment": number})
	}
	store := pgstore.New(pool, pgstore.WithMaxTransactions(max(1, int(pool.Config().MaxConns)-2)))
	if err := store.Migrate(ctx); err != nil {
		return err
	}
	endpoint, err := idemhttp.New(store.InTx(pgx.TxOptions{}), "create-payment", idemhttp.Policy{Scope: tenantAndUser})
	if err != nil {
		return err
	}
	mux.Handle("POST /payments", endpoint.Handler(http.HandlerFunc(create)))
	return nil
}

func routeCharges(mux *http.ServeMux, store idemstore.Store, charge func(ctx context.Context, key string, r *http.Request) (string, error)) error {
	calls := &idemstore.ClaimFirst{Store: store, KeepFingerprint: true}
	endpoint, err := idemhttp.New(calls, "create-charge", idemhttp.Policy{Scope: tenantAndUser})
	if err != nil {
		return err
	}
	create := endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 8*time.Second)
		defer cancel()
		result, err := charge(ctx, idemstore.IDFrom(ctx), r) // the provider's idempotency key
		if err != nil {
			http.Error(w, "try again with the same key", http.StatusBadGateway)
			return
		}
		_ = json.NewEncoder(w).Encode(result) // paid or declined
	}))
	mux.Handle("POST /charges", detach(create, 15*time.Second))
	return nil
}

func routeReceipts(ctx context.Context, mux *http.ServeMux, client *redis.Client, send http.HandlerFunc) (*idemstore.ClaimFirst, error) {
	store := redisstore.New(client)
	if err := store.Check(ctx); err != nil {
		return nil, err
	}
	calls := &idemstore.ClaimFirst{Store: store}
	endpoint, err := idemhttp.New(calls, "send-receipt", idemhttp.Policy{Scope: tenantAndUser})
	if err != nil {
		return nil, err
	}
	mux.Handle("POST /receipts", detach(endpoint.Handler(send), 15*time.Second))
	return calls, nil
}
