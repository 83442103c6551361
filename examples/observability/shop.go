package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/adapters/idemotel"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/redisstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"github.com/idem-go/idem/internal/link"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/redis/go-redis/v9"
)

// shop consumes three queues: orders with a guard in memory, refunds with a shared one, and
// payouts, which come from its outbox, with none. It has an HTTP endpoint too. Its payment
// provider fails or hangs when it is told to.
type shop struct {
	channel                  *amqp.Channel
	orders, refunds, payouts string
	refundsLink              *link.Link // to RabbitMQ
	db                       *sql.DB
	outbox                   *sqlstore.Outbox
	payments                 http.Handler

	published atomic.Int64
	fails     atomic.Bool
	hangs     atomic.Bool
}

// The alerts are what we want to see.
var noLog = slog.New(slog.DiscardHandler)

type quiet struct{}

func (quiet) Printf(context.Context, string, ...any) {}

func openShop(ctx context.Context, url, redisAddress, dir string) (*shop, error) {
	suffix := "." + rand.Text()[:8]
	s := &shop{orders: "orders" + suffix, refunds: "refunds" + suffix, payouts: "payouts" + suffix}
	conn, err := amqp.Dial(url)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() }) // and with it the queues
	if s.channel, err = conn.Channel(); err != nil {
		return nil, err
	}
	// A window of 20 seconds, where a real one has minutes.
	local, err := idem.NewGenerational(idem.WithWindow(20*time.Second), idem.WithMaxTracked(1000), idem.WithLease(15*time.Second))
	if err != nil {
		return nil, err
	}
	redis.SetLogger(quiet{})
	store := redisstore.New(redis.NewClient(&redis.Options{Addr: redisAddress, MaxRetries: -1}))
	shared, err := idemstore.NewGuard(store, "refunds", idemstore.WithLogger(noLog))
	if err != nil {
		return nil, err
	}
	if s.payments, err = s.endpoint(store); err != nil {
		return nil, err
	}
	if s.refundsLink, err = link.New(url); err != nil {
		return nil, err
	}
	return s, errors.Join(
		idemotel.Watch(s.orders, local),
		idemotel.Watch(s.refunds, shared),
		s.consume(ctx, url, s.orders, local),
		s.consume(ctx, s.refundsLink.URL, s.refunds, shared),
		s.consume(ctx, url, s.payouts, nil),
		s.openOutbox(ctx, url, dir),
	)
}

// consume consumes a queue until ctx ends.
func (s *shop) consume(ctx context.Context, url, queue string, guard idem.IdempotencyGuard) error {
	expires := amqp.Table{"x-expires": time.Minute.Milliseconds()} // when nobody consumes it any more
	if _, err := s.channel.QueueDeclare(queue, false, false, false, false, expires); err != nil {
		return err
	}
	receiver := &idemamqp.Receiver{
		Guard:       guard,
		Handle:      idemotel.Trace(s.pay),
		MaxAttempts: 100,
		Backoff:     func(int) time.Duration { return time.Second },
		Observe:     idemotel.Observe(),
		Drain:       time.Millisecond,
		Logger:      noLog,
	}
	dial := func() (*amqp.Connection, error) { return amqp.Dial(url) }
	go func() { _ = idemamqp.Run(ctx, dial, queue, receiver, 16) }()
	return idemotel.WatchReceiver(ctx, queue, receiver)
}

func (s *shop) pay(ctx context.Context, d *idemamqp.Delivery) error {
	switch {
	case s.hangs.Load():
		<-ctx.Done()
		return ctx.Err()
	case s.fails.Load():
		return errors.New("the payment provider responds with 503")
	case string(d.Msg().Body) != "5 dollars":
		return idem.WithOutcome(errors.New("not an amount"), idem.Reject)
	}
	return nil
}

func (s *shop) endpoint(store idemstore.Store) (http.Handler, error) {
	e, err := idemhttp.New(&idemstore.ClaimFirst{Store: store, Logger: noLog}, "/payments", idemhttp.Policy{
		Scope:   func(*http.Request) string { return "ann" },
		Observe: idemotel.Observe(),
		Logger:  noLog,
	})
	if err != nil {
		return nil, err
	}
	return e.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusCreated) })), nil
}

// request sends a payment to the endpoint.
func (s *shop) request() {
	r := httptest.NewRequest(http.MethodPost, "/payments", strings.NewReader("5 dollars"))
	r.Header.Set("Idempotency-Key", rand.Text())
	s.payments.ServeHTTP(httptest.NewRecorder(), r)
}

func (s *shop) publish(queue, id, body string) error {
	return s.channel.Publish("", queue, false, false, amqp.Publishing{MessageId: id, Body: []byte(body)})
}

// sell publishes the next n orders.
func (s *shop) sell(n int) error {
	for range n {
		if err := s.publish(s.orders, "order-"+strconv.FormatInt(s.published.Add(1), 10), "5 dollars"); err != nil {
			return err
		}
	}
	return nil
}

// trade goes on until ctx ends: 20 orders, 10 refunds, 2 payouts and 2 requests a second.
func (s *shop) trade(ctx context.Context) {
	for tick := 0; ctx.Err() == nil; tick++ {
		_ = s.sell(2)
		_ = s.publish(s.refunds, rand.Text(), "5 dollars")
		if tick%5 == 0 {
			go s.request()
			_ = s.enqueue(ctx, s.payouts)
		}
		select {
		case <-ctx.Done():
		case <-time.After(100 * time.Millisecond):
		}
	}
}
