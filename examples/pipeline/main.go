// Command pipeline is three services that do each order's work once: POST /orders sends an
// event to billing, which sends one to the ledger. Each has its own SQLite database.
//
// With no arguments it starts a NATS server and the services, kills them again and again while
// orders come in, and prints what was lost and doubled with and without the outbox:
//
//	go run ./examples/pipeline
//
// With a name it is that one service:
//
//	go run ./examples/pipeline -nats nats://127.0.0.1:4222 orders
//
// To start a system of your own, copy this file, business.go and plumbing.go, which has all
// the wiring of idem, and leave out the two calls into the demo.
package main

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"
	_ "modernc.org/sqlite"
)

const (
	stream     = "shop"
	deadPrefix = "dead" // of the subjects of dead letters
)

var (
	natsURL = flag.String("nats", nats.DefaultURL, "the `URL` of a NATS server with JetStream")
	dataDir = flag.String("dir", ".", "the `directory` of the service's database")
	listen  = flag.String("listen", "127.0.0.1:8080", "the `address` of the service orders")
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	var err error
	switch name := flag.Arg(0); {
	case flag.NArg() == 0:
		err = demo(ctx)
	case flag.NArg() == 1 && (name == "orders" || name == "billing" || name == "ledger"):
		err = run(ctx, name)
	default:
		err = fmt.Errorf("the arguments are %q; after the flags give orders, billing, ledger or nothing", flag.Args())
	}
	if err != nil {
		log.Fatal(err)
	}
}

// run is one service, until ctx ends.
func run(ctx context.Context, name string) error {
	db, err := openDatabase(ctx, *dataDir, name)
	if err != nil {
		return err
	}
	defer db.Close()
	js, err := openBroker(ctx, *natsURL)
	if err != nil {
		return err
	}
	defer js.Conn().Close()
	s, err := newService(ctx, name, db, js)
	if err != nil {
		return err
	}
	adaptToDemo(s)

	// The relay stops last, so that it publishes the events of the last handlers.
	relayCtx, stopRelay := context.WithCancel(context.WithoutCancel(ctx))
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return s.relay.Run(relayCtx) })
	group.Go(func() error {
		defer stopRelay()
		switch name {
		case "orders":
			return s.serve(ctx)
		case "billing":
			return s.consume(ctx, s.bill)
		}
		return s.consume(ctx, s.book)
	})
	return group.Wait()
}

// serve prints its URL, and serves until ctx ends. Then it lets the running requests finish.
func (s *service) serve(ctx context.Context) error {
	routes, err := s.routes()
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", *listen)
	if err != nil {
		return err
	}
	fmt.Printf("http://%s/orders\n", listener.Addr())
	server := &http.Server{Handler: routes, ReadHeaderTimeout: 10 * time.Second}
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(listener) }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), 15*time.Second)
	defer cancel()
	return server.Shutdown(closing)
}

func openDatabase(ctx context.Context, dir, name string) (*sql.DB, error) {
	db, err := sql.Open("sqlite", filepath.Join(dir, name+".db")+"?_pragma=busy_timeout(10000)&_pragma=journal_mode(wal)")
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(1) // SQLite has one writer, and the pool's queue is fairer than its lock
	_, err = db.ExecContext(ctx, createEntries)
	return db, err
}

// openBroker connects, and declares the stream, its consumers and a stream for their dead letters.
func openBroker(ctx context.Context, url string) (jetstream.JetStream, error) {
	conn, err := nats.Connect(url, nats.MaxReconnects(-1), nats.PingInterval(5*time.Second), nats.Timeout(10*time.Second))
	if err != nil {
		return nil, err
	}
	js, err := jetstream.New(conn)
	if err != nil {
		return nil, err
	}
	for name, subjects := range map[string]string{stream: "shop.*", stream + "_dead": deadPrefix + ".>"} {
		// In a cluster, ask for 3 replicas, or one lost disk loses the stream.
		_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Subjects: []string{subjects}, Replicas: 1})
		if err != nil && !errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) { // an existing stream keeps its settings
			return nil, err
		}
	}
	for name, subject := range map[string]string{"billing": "shop.ordered", "ledger": "shop.billed"} {
		config := jetstream.ConsumerConfig{Durable: name, FilterSubject: subject, AckWait: 2 * time.Second, MaxAckPending: 10_000}
		if _, err := js.CreateOrUpdateConsumer(ctx, stream, config); err != nil {
			return nil, err
		}
	}
	return js, nil
}
