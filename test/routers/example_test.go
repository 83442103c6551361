package routers

import (
	"context"
	"log"
	"net/http"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore/pgstore"
)

type userKey struct{}

// authenticatedUser returns what the service's authentication has put into the context.
func authenticatedUser(r *http.Request) string {
	user, _ := r.Context().Value(userKey{}).(string)
	return user
}

func Example() {
	ctx, mux := context.Background(), http.NewServeMux()
	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}

	store := pgstore.New(pool)
	if err := store.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	endpoint, err := idemhttp.New(store.InTx(pgx.TxOptions{}), "create-payment", idemhttp.Policy{Scope: authenticatedUser})
	if err != nil {
		log.Fatal(err)
	}
	create := func(w http.ResponseWriter, r *http.Request) {
		ctx := r.Context()
		if _, err := pgstore.DB(ctx, pool).Exec(ctx, `INSERT INTO payments (cents) VALUES (500)`); err != nil {
			http.Error(w, "try again", http.StatusInternalServerError) // rolls back
			return
		}
		w.WriteHeader(http.StatusCreated) // commits
	}
	mux.Handle("POST /payments", endpoint.Handler(http.HandlerFunc(create)))
}
