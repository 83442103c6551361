//go:build go1.25

package sqlcommon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/testkit"
)

// This file models a service in simulated time, where a sleep is work or the gap between arrivals.

const (
	places   = 4 // and so the capacity a second, with handlers of a second
	patience = 5 * time.Second
	forever  = 24 * time.Hour
)

var quiet = slog.New(slog.DiscardHandler)

// service is a Runner without claims, whose transactions wait for a place.
type service struct {
	limit    *TxLimit
	inOrder  bool // it always serves the oldest waiter, as pgxpool does
	detaches bool // its work outlasts its caller, as on sqlstore
	seed     uint64
	clients  sync.WaitGroup
}

// simulate runs a test for both kinds of store, and for some seeds.
func simulate(t *testing.T, test func(t *testing.T, s *service)) {
	for store, detaches := range map[string]bool{"pgstore": false, "sqlstore": true} {
		for seed := range testkit.ByTier[uint64](3, 3, 5) {
			t.Run(fmt.Sprint(store, "/", seed), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { test(t, &service{limit: NewTxLimit(places), detaches: detaches, seed: seed}) })
			})
		}
	}
}

func (s *service) take(ctx context.Context) (release func(), err error) {
	if s.inOrder {
		return s.limit.Release, s.limit.Acquire(ctx, DefaultTimeout)
	}
	place, err := s.limit.Take(ctx, DefaultTimeout)
	return place.Release, err
}

func (s *service) Run(ctx context.Context, _ idemstore.Claim, _ time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	release, err := s.take(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	if err := spend(ctx, time.Millisecond); err != nil { // on the claim
		return nil, err
	}
	s.limit.Begun()
	if s.detaches {
		ctx = context.WithoutCancel(ctx)
	}
	_, err = work(ctx)
	return nil, err
}

func (s *service) RunBatch(ctx context.Context, _ string, ids []idem.Identity, keep time.Duration, work func(context.Context, []bool) error) error {
	_, err := s.Run(ctx, idemstore.Claim{}, keep, func(ctx context.Context) ([]byte, error) {
		return nil, work(ctx, slices.Repeat([]bool{true}, len(ids)))
	})
	return err
}

func spend(ctx context.Context, d time.Duration) error {
	backoff.Sleep(ctx, d)
	return ctx.Err()
}

// request reports whether a client that waits for so long gets a success.
func (s *service) request(wait, work time.Duration) bool {
	ctx, cancel := context.WithTimeout(context.Background(), wait)
	defer cancel()
	_, err := s.Run(ctx, idemstore.Claim{}, time.Hour, func(ctx context.Context) ([]byte, error) { return nil, spend(ctx, work) })
	return errors.Join(err, ctx.Err()) == nil
}

// arrive starts clients at random times, at load times the capacity, and gives each a number from 0 to 1.
func (s *service) arrive(load float64, lasting time.Duration, client func(luck float64)) {
	rate := load * float64(s.limit.n)
	random := rand.New(rand.NewPCG(s.seed, uint64(rate*25))) // each rate has its own numbers
	for began := time.Now(); time.Since(began) < lasting; {
		time.Sleep(time.Duration(random.ExpFloat64() / rate * float64(time.Second)))
		luck := random.Float64()
		s.clients.Go(func() { client(luck) })
	}
}

// flood sends requests at twice the capacity, in the background, and counts their successes.
func (s *service) flood(wait, lasting time.Duration) *atomic.Int64 {
	var served atomic.Int64
	s.clients.Go(func() {
		s.arrive(2, lasting, func(float64) {
			if s.request(wait, time.Second) {
				served.Add(1)
			}
		})
	})
	return &served
}

func (s *service) inbox(work func(context.Context) error) inboxtest.Handler {
	handle := func(ctx context.Context, _ *inboxtest.Delivery) error { return work(ctx) }
	return idemstore.Inbox(s, "billing", handle, idemstore.WithInboxLogger(quiet))
}

func workOf(d time.Duration) func(context.Context) error {
	return func(ctx context.Context) error { return spend(ctx, d) }
}

// consume gives messages to the README's Receiver until all are settled, or the time is over.
func consume(messages int, lasting time.Duration, handle inboxtest.Handler) (acked, dead int) {
	return consumer{workers: 16, attempts: 10}.consume(messages, lasting, handle)
}

type consumer struct {
	workers, attempts int
	group             func(*inboxtest.Delivery) string
	gap               time.Duration // between the messages; 0 is a backlog
}

func (c consumer) consume(messages int, lasting time.Duration, handle inboxtest.Handler) (acked, dead int) {
	ctx, cancel := context.WithTimeout(context.Background(), lasting)
	defer cancel()
	r := idem.Receiver[*inboxtest.Delivery]{
		Handle: handle, Group: c.group, MaxAttempts: c.attempts, Timeout: 10 * time.Second, HoldTimeout: forever, Logger: quiet,
	}
	began := time.Now()
	var deliveries []*inboxtest.Delivery
	_ = r.Consume(ctx, c.workers, func(context.Context) (*inboxtest.Delivery, error) { // the deliveries tell
		sent := began.Add(time.Duration(len(deliveries)) * c.gap)
		if time.Sleep(max(time.Millisecond, time.Until(sent))); len(deliveries) == messages {
			return nil, io.EOF
		}
		d := &inboxtest.Delivery{ID: "m" + strconv.Itoa(len(deliveries))}
		deliveries = append(deliveries, d)
		return d, nil
	})
	settled := make(map[idem.Outcome]int)
	for _, d := range deliveries {
		settled[d.Settled()]++
	}
	return settled[idem.Ack], settled[idem.Reject]
}
