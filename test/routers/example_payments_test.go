package routers

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
)

// This is "An endpoint that records payments" of docs/providers.md, which payments_test.go runs.

const (
	createPayments = `CREATE TABLE payments (id uuid PRIMARY KEY, owner text NOT NULL, cents bigint NOT NULL,
    status text NOT NULL, tried timestamptz NOT NULL DEFAULT now());`

	listUnsettled = `SELECT id FROM payments WHERE status = 'pending';`
	settlePayment = `UPDATE payments SET status = $2 WHERE id = $1 AND status = 'pending'
    AND ($2 NOT IN ('declined', 'failed') OR tried < now() - interval '1 day');`
)

type payments struct {
	pool   *pgxpool.Pool
	calls  *idemstore.ClaimFirst
	charge func(ctx context.Context, key string, cents int) (status string, err error) // "paid" or "declined"
}

func (s *payments) route(ctx context.Context, mux *http.ServeMux) error {
	store := pgstore.New(s.pool)
	if err := store.Migrate(ctx); err != nil {
		return err
	}
	s.calls = &idemstore.ClaimFirst{Store: store, KeepFingerprint: true} // call its Close at shutdown
	endpoint, err := idemhttp.New(s.calls, "take-payment", idemhttp.Policy{Scope: tenantAndUser})
	if err != nil {
		return err
	}
	mux.Handle("POST /payments", detach(endpoint.Handler(http.HandlerFunc(s.take)), 15*time.Second))
	return nil
}

func (s *payments) take(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), 8*time.Second)
	defer cancel()
	cents, err := strconv.Atoi(r.FormValue("cents"))
	if err != nil || cents < 1 {
		http.Error(w, "cents must be a positive number", http.StatusBadRequest)
		return
	}
	id := idemstore.IDFrom(ctx) // the row's id, and the provider's key
	var status string
	var firstCents int
	// On a retry, this only notes the time, and returns the first request's row.
	err = s.pool.QueryRow(ctx, `INSERT INTO payments (id, owner, cents, status) VALUES ($1, $2, $3, 'pending')
		ON CONFLICT (id) DO UPDATE SET tried = now() RETURNING status, cents`,
		id, tenantAndUser(r), cents).Scan(&status, &firstCents)
	if err == nil && cents != firstCents { // after Policy.Keep, only the row knows the amount
		http.Error(w, "this key belongs to another payment", http.StatusUnprocessableEntity)
		return
	}
	if err == nil && status == "pending" {
		if status, err = s.charge(ctx, id, cents); err == nil {
			// A webhook may have written a newer status meanwhile, such as "refunded".
			_, err = s.pool.Exec(ctx, `UPDATE payments SET status = $2 WHERE id = $1 AND status = 'pending'`, id, status)
		}
	}
	if err != nil {
		slog.Error("a payment is unfinished", "id", id, "error", err)
		http.Error(w, "try again with the same key", http.StatusBadGateway)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(map[string]string{"id": id, "status": status})
}
