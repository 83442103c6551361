package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemnats"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const orders = 200

// shop consumes the orders of one stream.
type shop struct {
	broker *broker
	stream string
	guard  idem.IdempotencyGuard
	mailer *mailer
}

// sell publishes the orders and mails the customers, until the broker has none left.
func sell(ctx context.Context, b *broker, stream string, guard idem.IdempotencyGuard) (*mailer, error) {
	conn, js, err := b.connect()
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	consumer, err := publish(ctx, js, stream)
	if err != nil {
		return nil, err
	}
	s := &shop{broker: b, stream: stream, guard: guard, mailer: newMailer()}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	done := make(chan error, 1)
	go func() { done <- s.consume(ctx) }()
	if err := untilEmpty(ctx, consumer); err != nil {
		return nil, err
	}
	stop()
	return s.mailer, <-done
}

// publish sends each order, and every fifth one twice.
func publish(ctx context.Context, js jetstream.JetStream, stream string) (jetstream.Consumer, error) {
	if _, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: stream, Subjects: []string{stream}}); err != nil {
		return nil, err
	}
	for n := range orders {
		order := &nats.Msg{Subject: stream, Header: nats.Header{"Order": {fmt.Sprint(n)}}}
		copies := 1
		if n%5 == 0 {
			copies = 2
		}
		for range copies {
			if _, err := js.PublishMsg(ctx, order); err != nil {
				return nil, err
			}
		}
	}
	return js.CreateConsumer(ctx, stream, jetstream.ConsumerConfig{Durable: "confirmations", AckPolicy: jetstream.AckExplicitPolicy, AckWait: time.Second})
}

// consume mails the customers. The first connection is cut half way.
func (s *shop) consume(ctx context.Context) error {
	conn, js, err := s.broker.connect()
	if err != nil {
		return err
	}
	s.mailer.atHalf = conn.Close
	if err := s.receive(ctx, js); !errors.Is(err, nats.ErrConnectionClosed) {
		return err
	}
	conn, js, err = s.broker.connect()
	if err != nil {
		return err
	}
	defer conn.Close()
	return s.receive(ctx, js)
}

// receive is all the code that a consumer needs.
func (s *shop) receive(ctx context.Context, js jetstream.JetStream) error {
	receiver := &idemnats.Receiver{Guard: s.guard, Handle: s.handle, Logger: slog.New(slog.DiscardHandler)}
	return idemnats.Run(ctx, js, s.stream, "confirmations", receiver, 8, idemnats.WithID(orderOf))
}

func (s *shop) handle(_ context.Context, d *idemnats.Delivery) error {
	return s.mailer.confirm(orderOf(d.Msg()))
}

func orderOf(m jetstream.Msg) string { return m.Headers().Get("Order") }

// untilEmpty waits until the broker has no messages left.
func untilEmpty(ctx context.Context, consumer jetstream.Consumer) error {
	for {
		info, err := consumer.Info(ctx)
		if err != nil || info.NumPending+uint64(info.NumAckPending) == 0 {
			return err
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// mailer is the mail provider. A mail takes 10 milliseconds. The first one fails for every
// tenth order.
type mailer struct {
	mu       sync.Mutex
	mails    map[string]int
	failures int
	atHalf   func() // called once
}

func newMailer() *mailer { return &mailer{mails: make(map[string]int)} }

var errProvider = errors.New("the mail provider doesn't answer")

func (m *mailer) confirm(order string) error {
	time.Sleep(10 * time.Millisecond)
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, known := m.mails[order]; !known && order[len(order)-1] == '7' {
		m.mails[order] = 0
		m.failures++
		return errProvider
	}
	m.mails[order]++
	if len(m.mails) == orders/2 && m.atHalf != nil {
		m.atHalf()
		m.atHalf = nil
	}
	return nil
}

func never(n int) bool { return n == 0 }
func once(n int) bool  { return n == 1 }
func again(n int) bool { return n > 1 }

// mailed returns how many customers were mailed that often.
func (m *mailer) mailed(often func(int) bool) (customers int) {
	for _, n := range m.mails {
		if often(n) {
			customers++
		}
	}
	if often(0) {
		customers += orders - len(m.mails)
	}
	return customers
}

// tooMany returns the number of mails beyond the first of each order.
func (m *mailer) tooMany() (n int) {
	for _, mails := range m.mails {
		n += max(0, mails-1)
	}
	return n
}
