package main

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"database/sql"
	"errors"
	"fmt"
	"net/http"
	"net/url"

	_ "modernc.org/sqlite" // the driver "sqlite"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
)

const schema = `create table if not exists carts (
	id       text primary key,
	customer text not null,
	cents    integer not null,
	attempt  integer not null default 1,
	state    text not null default 'open', -- 'pending' while the card may have been charged, then 'paid'
	name     text not null default '',
	card     text not null default '',     -- the provider's token
	notice   text not null default ''      -- why the previous attempt failed
)`

type cart struct {
	ID, State, Name, Card, Notice string
	Cents, Attempt                int
}

// Key is the same in each rendering of the form. With a new key each time, a second tab could pay again.
func (c cart) Key() string { return fmt.Sprintf("%s-%d", c.ID, c.Attempt) }

// Total is the price as the customer sees it.
func (c cart) Total() string { return fmt.Sprintf("€%d.%02d", c.Cents/100, c.Cents%100) }

type shop struct {
	db       *sql.DB
	runner   *idemstore.ClaimFirst
	endpoint *idemhttp.Endpoint
	charge   chargeFunc
}

func openShop(ctx context.Context, file string, charge chargeFunc) (*shop, error) {
	db, err := sql.Open("sqlite", "file:"+(&url.URL{Path: file}).EscapedPath()+
		"?_pragma=busy_timeout(10000)&_pragma=journal_mode(wal)&_pragma=synchronous(full)")
	if err != nil {
		return nil, err
	}
	store := sqlstore.New(db, sqlstore.SQLite)
	// A transaction can't undo a charge, and on SQLite it would block all other carts during the call.
	s := &shop{db: db, charge: charge, runner: &idemstore.ClaimFirst{Store: store, KeepFingerprint: true}}
	s.endpoint, err = idemhttp.New(s.runner, "pay-cart", idemhttp.Policy{
		Scope:       customer,
		Key:         func(r *http.Request, _ []byte) string { return r.PostFormValue("key") },
		Fingerprint: paymentFields,
		Refuse:      s.refuse,
	})
	_, schemaErr := db.ExecContext(ctx, schema)
	if err := errors.Join(err, schemaErr, store.Migrate(ctx)); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return s, nil
}

func (s *shop) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", home)
	mux.HandleFunc("POST /carts", s.createCart)
	mux.Handle("GET /carts/{id}", s.withCart(showCart))
	mux.Handle("GET /carts/{id}/receipt", s.withCart(showCart))
	mux.Handle("POST /carts/{id}/pay", detach(s.endpoint.Handler(s.withCart(s.pay))))

	// This check is outside the endpoint, since a 403 inside would use up the key.
	csrf := http.NewCrossOriginProtection()
	csrf.SetDenyHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		showError(w, r, http.StatusForbidden)
	}))
	return csrf.Handler(mux)
}

// customer names a guest by the hash of a session cookie, since a scope may be logged. If the guest logs in,
// keep this scope until the payment is done, since a retry under another scope counts as a new request.
func customer(r *http.Request) string {
	cookie, err := r.Cookie("customer")
	if err != nil || cookie.Value == "" {
		return ""
	}
	return fmt.Sprintf("guest:%x", sha256.Sum256([]byte(cookie.Value)))
}

// home sets the only cookie. After two clicks the browser gets a replayed response, which has no cookies.
func home(w http.ResponseWriter, r *http.Request) {
	if customer(r) == "" {
		http.SetCookie(w, &http.Cookie{Name: "customer", Value: rand.Text(), HttpOnly: true, SameSite: http.SameSiteLaxMode})
	}
	render(w, http.StatusOK, "home", cart{})
}

func (s *shop) createCart(w http.ResponseWriter, r *http.Request) {
	if customer(r) == "" {
		showError(w, r, http.StatusUnauthorized)
		return
	}
	id := rand.Text()
	if _, err := s.db.ExecContext(r.Context(), `insert into carts (id, customer, cents) values (?, ?, 2400)`, id, customer(r)); err != nil {
		fail(w, r, err)
		return
	}
	http.Redirect(w, r, "/carts/"+id, http.StatusSeeOther)
}

// withCart calls next with the cart of the request's path, if that cart is the customer's.
func (s *shop) withCart(next func(http.ResponseWriter, *http.Request, cart)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		c := cart{ID: r.PathValue("id")}
		err := s.db.QueryRowContext(r.Context(), `select cents, attempt, state, name, card, notice from carts where id = ? and customer = ?`,
			c.ID, customer(r)).Scan(&c.Cents, &c.Attempt, &c.State, &c.Name, &c.Card, &c.Notice)
		switch {
		case errors.Is(err, sql.ErrNoRows):
			showError(w, r, http.StatusNotFound)
		case err != nil:
			fail(w, r, err)
		default:
			next(w, r, c)
		}
	}
}
