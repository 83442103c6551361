package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"net/http"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
)

// payment is one payment, as clients see it.
type payment struct {
	ID      string `json:"id"`
	Account string `json:"account"`
	Cents   int64  `json:"cents"`
}

// book is where payments are made. It doesn't look for duplicates.
type book interface {
	pay(ctx context.Context, user string, p payment) error
	list(ctx context.Context, user string) ([]payment, error)
}

type service struct {
	book        book
	endpoint    *idemhttp.Endpoint
	closeClaims func(context.Context) error
	closeStore  func()
}

// open chooses the Runner: a transaction if the payments are in the database, and a claim
// that comes first if they are not.
func open(ctx context.Context, database string, atProvider bool) (*service, error) {
	s := &service{closeClaims: func(context.Context) error { return nil }}
	connect := s.openFile
	if strings.HasPrefix(database, "postgres") {
		connect = s.openPostgres
	}
	store, runner, err := connect(ctx, database)
	if err != nil {
		return nil, err
	}
	if atProvider {
		// The provider would answer a changed request with the first one's charge.
		first := &idemstore.ClaimFirst{Store: store, KeepFingerprint: true}
		s.closeClaims, runner = first.Close, first
		s.book = &paymentProvider{keys: make(map[string]bool), charges: make(map[string][]payment)}
	}
	s.endpoint, err = idemhttp.New(runner, "create-payment", idemhttp.Policy{Scope: user})
	return s, err
}

func (s *service) openPostgres(ctx context.Context, url string) (idemstore.Store, idemstore.Runner, error) {
	poolConfig, err := pgxpool.ParseConfig(url)
	if err != nil {
		return nil, nil, err
	}
	poolConfig.ConnConfig.Tracer = pgstore.Tracer() // warns of writes outside the handler's transaction
	pool, err := pgxpool.NewWithConfig(ctx, poolConfig)
	if err != nil {
		return nil, nil, err
	}
	s.book, s.closeStore = &table{pool}, pool.Close
	// A burst of requests must leave room in the pool.
	store := pgstore.New(pool, pgstore.WithMaxTransactions(max(1, int(poolConfig.MaxConns)-2)))
	_, err = pool.Exec(ctx, "SELECT pg_advisory_xact_lock(1); "+createPayments) // the lock lets replicas start together
	return store, store.InTx(pgx.TxOptions{}), errors.Join(err, store.Migrate(ctx))
}

func (s *service) openFile(ctx context.Context, name string) (idemstore.Store, idemstore.Runner, error) {
	f, err := openFile(name)
	if err != nil {
		return nil, nil, err
	}
	s.book, s.closeStore = f, func() { _ = f.db.Close() }
	store := sqlstore.New(f.db, sqlstore.SQLite)
	_, err = f.db.ExecContext(ctx, createPayments)
	return store, store.InTx(f.inTx), errors.Join(err, store.Migrate(ctx))
}

// user returns the name of the caller. A real service would check the password, further out.
func user(r *http.Request) string {
	name, _, _ := r.BasicAuth()
	return name
}

// handler returns the routes of the service. The demo puts faults around create.
func (s *service) handler(faults func(http.Handler) http.Handler) http.Handler {
	var create http.Handler = http.HandlerFunc(s.create)
	if faults != nil {
		create = faults(create)
	}
	mux := http.NewServeMux()
	mux.Handle("POST /payments", detach(s.endpoint.Handler(create), 15*time.Second))
	mux.HandleFunc("GET /payments", s.list)
	return mux
}

// detach lets a payment finish after its client has hung up. Otherwise each impatient retry would
// begin it again, and repeat the call to the provider.
func detach(next http.Handler, timeout time.Duration) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), timeout)
		defer cancel()
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

func (s *service) create(w http.ResponseWriter, r *http.Request) {
	var p payment
	if err := json.NewDecoder(r.Body).Decode(&p); err != nil || p.Account == "" || p.Cents < 1 {
		http.Error(w, `send {"account": "a1", "cents": 500}`, http.StatusBadRequest)
		return
	}
	// sqlstore drops the request's deadline, so the timeout belongs in the handler.
	ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
	defer cancel()
	p.ID = idemstore.IDFrom(ctx) // the same for every attempt
	if err := s.book.pay(ctx, user(r), p); err != nil {
		log.Printf("payment of %s: %v", user(r), err)
		http.Error(w, "try again with the same key", http.StatusBadGateway)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusCreated)
	_ = json.NewEncoder(w).Encode(p)
}

func (s *service) list(w http.ResponseWriter, r *http.Request) {
	payments, err := s.book.list(r.Context(), user(r))
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(payments)
}
