package main

import (
	"context"
	"database/sql"
	"errors"
	"net/http"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/idem-go/idem/adapters/idemnats"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
)

// service commits three things together: the claim of a request or message, the work, and
// the events that follow from it.
type service struct {
	name  string
	db    *sql.DB
	js    jetstream.JetStream
	inTx  idemstore.Runner
	relay *idemoutbox.Relay
	emit  func(context.Context, ...idemoutbox.Message) error
}

func newService(ctx context.Context, name string, db *sql.DB, js jetstream.JetStream) (*service, error) {
	store := sqlstore.New(db, sqlstore.SQLite)
	outbox := sqlstore.NewOutbox(db, sqlstore.SQLite, name)
	s := &service{name: name, db: db, js: js, inTx: store.InSQLTx(nil)}
	s.relay = &idemoutbox.Relay{Store: outbox, Publisher: idemnats.NewPublisher(js), Drain: 5 * time.Second}
	s.emit = outbox.Enqueuer(db).Enqueue
	return s, errors.Join(store.Migrate(ctx), outbox.Migrate(ctx))
}

// routes places an order once for each Idempotency-Key.
func (s *service) routes() (http.Handler, error) {
	endpoint, err := idemhttp.New(s.inTx, "place-order", idemhttp.Policy{Scope: customer})
	if err != nil {
		return nil, err
	}
	mux := http.NewServeMux()
	mux.Handle("POST /orders", endpoint.Handler(http.HandlerFunc(s.placeOrder)))
	return mux, nil
}

// consume applies each message of the service's consumer once, until ctx ends.
func (s *service) consume(ctx context.Context, handle func(context.Context, *idemnats.Delivery) error) error {
	const workers = 8
	receiver := &idemnats.Receiver{
		Handle:      idemstore.Inbox(s.inTx, s.name, handle, idemstore.WithInboxFingerprint(fingerprint)),
		MaxAttempts: 10, // then the message goes to the dead-letter stream
		Timeout:     10 * time.Second,
		Drain:       15 * time.Second,
	}
	return idemnats.Run(ctx, s.js, stream, s.name, receiver, workers, idemnats.WithDeadLetterPrefix(deadPrefix))
}

// eventID returns an id that stays the same if the message is replayed after a restore, so that
// the next service skips the repeated event. Each event of a message needs its own name.
// If tenants can use the same message ids, put the tenant into the name.
func eventID(ctx context.Context, name string) string {
	if id := idemstore.IDFrom(ctx); id != "" {
		return id + "-" + name
	}
	return "" // as in a batch: Enqueue makes a random id
}

// fingerprint tells a duplicate from another event with its id. A body has only business fields.
func fingerprint(d *idemnats.Delivery) idemstore.Fingerprint {
	return idemstore.NewFingerprint(1, d.Msg().Data())
}
