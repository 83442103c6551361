//go:build slow && unix

package outboxsoak

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
)

const (
	replicaVariable = "IDEM_OUTBOX_REPLICA"
	lease           = time.Second
	workers         = 8
	batchSize       = 8
	listenerFD      = 3 // the first of exec.Cmd.ExtraFiles
)

// replicaConfig is the JSON in replicaVariable.
type replicaConfig struct {
	Name       string // of the schema, the outbox and the exchange; prefix of the queues
	Postgres   string
	RabbitMQ   string
	FreezeFile string // the relay that removes it freezes its process
	Batches    bool   // BatchInbox instead of Inbox
}

// event is the body of requests and messages.
type event struct {
	Order    int
	Customer string
	Version  int // counts the customer's events from 1
}

func TestMain(m *testing.M) {
	config := os.Getenv(replicaVariable)
	if config == "" {
		os.Exit(m.Run())
	}
	var r replica
	err := json.Unmarshal([]byte(config), &r.replicaConfig)
	if err == nil {
		err = r.run(context.Background())
	}
	log.Fatalf("the replica has ended: %v", err)
}

// replica is a process with all three stages, and a relay.
type replica struct {
	replicaConfig
	pool   *pgxpool.Pool
	outbox *pgstore.Outbox
}

func openPool(ctx context.Context, dsn string) (*pgxpool.Pool, error) {
	config, err := pgxpool.ParseConfig(dsn)
	if err != nil {
		return nil, err
	}
	config.MaxConns = 10
	return pgxpool.NewWithConfig(ctx, config)
}

func (r *replica) run(ctx context.Context) (err error) {
	slog.SetLogLoggerLevel(slog.LevelError + 1) // the faults are on purpose
	r.pool, err = openPool(ctx, r.Postgres)
	if err != nil {
		return err
	}
	store := pgstore.New(r.pool, pgstore.WithSchema(r.Name))
	r.outbox = store.Outbox(r.Name)
	inTx := store.InTx(pgx.TxOptions{})
	dial := func() (*amqp.Connection, error) { return amqp.Dial(r.RabbitMQ) }

	endpoint, err := idemhttp.New(inTx, "orders", idemhttp.Policy{Scope: func(*http.Request) string { return "shop" }})
	if err != nil {
		return err
	}
	listener, err := net.FileListener(os.NewFile(listenerFD, "listener"))
	if err != nil {
		return err
	}

	ended := make(chan error)
	go func() { ended <- http.Serve(listener, endpoint.Handler(http.HandlerFunc(r.placeOrder))) }()
	for stage, next := range map[string]string{"billing": "ledger", "ledger": ""} {
		handle, workers := r.consumer(inTx, stage, next)
		go func() {
			ended <- idemamqp.Run(ctx, dial, r.Name+"."+stage, &idemamqp.Receiver{Handle: handle}, workers)
		}()
	}
	relay := &idemoutbox.Relay{Store: r.outbox, Publisher: r.freezing(idemamqp.NewPublisher(dial, r.Name)), Lease: lease}
	go func() { ended <- relay.Run(ctx) }()
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		ended <- errors.New("the test is gone")
	}()
	return <-ended
}

// consumer returns a stage's Handle, and the workers that it needs.
func (r *replica) consumer(inTx idemstore.Runner, stage, next string) (func(context.Context, *idemamqp.Delivery) error, int) {
	if !r.Batches {
		return idemstore.Inbox(inTx, stage, func(ctx context.Context, d *idemamqp.Delivery) error {
			return r.apply(ctx, stage, next, d.Msg().Body)
		}), workers
	}
	return idemstore.BatchInbox(inTx, stage, func(ctx context.Context, batch []*idemamqp.Delivery) error {
		slices.SortFunc(batch, func(a, b *idemamqp.Delivery) int { return strings.Compare(customerOf(a), customerOf(b)) })
		for _, d := range batch {
			if err := r.apply(ctx, stage, next, d.Msg().Body); err != nil {
				return err
			}
		}
		return nil
	}, idem.BatchOptions{Size: batchSize, Concurrency: 2}), 2 * batchSize
}

// customerOf names the row that a message locks. A body that can't be read fails in apply.
func customerOf(d *idemamqp.Delivery) string {
	var e event
	_ = json.Unmarshal(d.Msg().Body, &e)
	return e.Customer
}

func (r *replica) placeOrder(w http.ResponseWriter, req *http.Request) {
	body, err := io.ReadAll(req.Body)
	if err == nil {
		err = r.apply(req.Context(), "orders", "billing", body)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.WriteHeader(http.StatusCreated)
}

// apply does a stage's work, and sends an event to the next stage, if there is one.
func (r *replica) apply(ctx context.Context, stage, next string, body []byte) error {
	var e event
	if err := json.Unmarshal(body, &e); err != nil {
		return err
	}
	tx, _ := pgstore.Tx(ctx, r.pool)
	if _, err := tx.Exec(ctx, "INSERT INTO entries VALUES ($1, $2)", stage, e.Order); err != nil || next == "" {
		return err
	}
	// The lock on the customer's row orders the transactions of a key.
	err := tx.QueryRow(ctx, `INSERT INTO customers VALUES ($1, 1)
		ON CONFLICT (name) DO UPDATE SET version = customers.version + 1 RETURNING version`, e.Customer).Scan(&e.Version)
	if err != nil {
		return err
	}
	body, err = json.Marshal(e)
	if err != nil {
		return err
	}
	return r.outbox.Enqueue(ctx, tx, idemoutbox.Message{Topic: next, Key: e.Customer, Body: body})
}

// freezing stops the process at the worst moment: with a batch in hand, which it sends when
// it is continued, long after another relay has taken over.
func (r *replica) freezing(publisher idemoutbox.Publisher) idemoutbox.PublisherFunc {
	return func(ctx context.Context, msgs []idemoutbox.Message) []error {
		if os.Remove(r.FreezeFile) == nil {
			continued := make(chan os.Signal, 1)
			signal.Notify(continued, syscall.SIGCONT)
			defer signal.Stop(continued)
			_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP)
			<-continued
			ctx = context.WithoutCancel(ctx)
		}
		return publisher.Publish(ctx, msgs)
	}
}
