// Package quarantinetest tests idemstore.Quarantine with an adapter and its broker.
package quarantinetest

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
)

const (
	killer   = "killer"
	patience = 2 * time.Minute
)

var errDead = errors.New("the process is dead")

// Run tests that a message that kills its consumer, and no other, becomes a dead letter, and that it
// runs after a fix and a redrive. It needs the required fields of setup.
func Run[D idem.Delivery](t *testing.T, setup idemtest.DeadLetterSetup[D]) {
	bodies := []string{"a", "b", killer, "c", "d", "e"}
	for _, body := range bodies {
		setup.Publish(t, body, nil)
	}
	s := &service[D]{t: t, setup: setup, handled: make(map[string]bool)}

	crashes := 0
	for s.runUntil(func() bool { return s.countHandled() == len(bodies)-1 && setup.Count(t) > 0 }) {
		if crashes++; crashes > 4 {
			t.Fatal("the message has killed more than 4 processes")
		}
	}
	if crashes < 3 {
		t.Fatalf("a message was rejected after %d crashes, want at least 3", crashes)
	}

	s.fixed = true
	var redriven []string
	_, err := setup.Queue.Redrive(t.Context(), idemdlq.Filter{}, func(l idemdlq.Letter) { redriven = append(redriven, string(l.Body)) })
	if err != nil || !slices.Equal(slices.Compact(redriven), []string{killer}) {
		t.Fatalf("the redrive has moved %q, with the error %v; want only %q", redriven, err, killer)
	}
	s.runUntil(func() bool { return s.countHandled() == len(bodies) })
}

// service is a consumer, of which one process follows another.
type service[D idem.Delivery] struct {
	t     *testing.T
	setup idemtest.DeadLetterSetup[D]
	marks idemstore.Memory
	fixed bool

	mu      sync.Mutex // protects handled
	handled map[string]bool
}

// runUntil runs a process until it crashes, or done reports true. A crash cuts it off from the store
// and stops it, so that the broker redelivers without waiting for a timeout.
func (s *service[D]) runUntil(done func() bool) (crashed bool) {
	ctx, stop := context.WithTimeout(s.t.Context(), patience)
	defer stop()
	store, quiet := &mortalStore{Store: &s.marks}, slog.New(slog.DiscardHandler)
	handle := func(_ context.Context, d D) error {
		if s.setup.Body(d) == killer && !s.fixed {
			store.dead.Store(true)
			stop()
		}
		if store.dead.Load() {
			return idem.Transient(errDead)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.handled[s.setup.Body(d)] = true
		return nil
	}
	r := &idem.Receiver[D]{
		Handle: idemstore.Quarantine(store, "billing", s.checkingCounts(handle),
			idemstore.WithQuarantineLease(100*time.Millisecond), idemstore.WithQuarantineLogger(quiet)),
		MaxAttempts: 1, // any failure that counts makes a dead letter
		Logger:      quiet,
	}
	returned := make(chan error, 1)
	go func() { returned <- s.setup.Run(ctx, r, 4) }()
	for {
		select {
		case err := <-returned:
			if err != nil || !errors.Is(ctx.Err(), context.Canceled) {
				s.t.Fatalf("Run has returned %v (context: %v), with %d messages handled", err, ctx.Err(), s.countHandled())
			}
			return store.dead.Load()
		case <-time.After(20 * time.Millisecond):
			if done() {
				stop()
			}
		}
	}
}

// checkingCounts checks that DeliveryCount and Redelivered agree. Whether RabbitMQ counts a requeue
// depends on its version.
func (s *service[D]) checkingCounts(handle func(context.Context, D) error) func(context.Context, D) error {
	return func(ctx context.Context, d D) error {
		counter, ok := idem.Delivery(d).(interface {
			idem.DeliveryCountReporter
			idem.RedeliveryReporter
			idem.SystemNamer
		})
		if ok && counter.System() != "rabbitmq" && counter.Redelivered() != (counter.DeliveryCount() > 1) {
			s.t.Errorf("DeliveryCount is %d, but Redelivered is %v", counter.DeliveryCount(), counter.Redelivered())
		}
		return handle(ctx, d)
	}
}

func (s *service[D]) countHandled() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.handled)
}

// mortalStore is the store of one process. After its death it neither writes nor removes a mark.
type mortalStore struct {
	idemstore.Store
	dead atomic.Bool
}

func (s *mortalStore) Claim(ctx context.Context, c idemstore.Claim, lease time.Duration) (bool, error) {
	if s.dead.Load() {
		return false, errDead
	}
	return s.Store.Claim(ctx, c, lease)
}

func (s *mortalStore) Release(ctx context.Context, c idemstore.Claim) error {
	if s.dead.Load() {
		return nil
	}
	return s.Store.Release(ctx, c)
}
