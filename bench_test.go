package idem_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"github.com/idem-go/idem"
)

// Run these with
//
//	go test -run=^$ -bench=. .

// idSource makes ids of 36 bytes, all in the same memory: the guard keeps none of it.
type idSource struct {
	text [36]byte
	n    uint64
}

func (s *idSource) next() idem.Identity {
	s.n++
	for i, n := len(s.text)-1, s.n; i >= 20; i, n = i-1, n>>4 {
		s.text[i] = "0123456789abcdef"[n&15]
	}
	return idem.ID(unsafe.String(&s.text[0], len(s.text)))
}

// cycle handles n new messages.
func cycle(g *idem.Generational, ids *idSource, n int) {
	ctx := context.Background()
	for range n {
		claim, _ := g.TryBegin(ctx, ids.next())
		g.Complete(ctx, claim)
	}
}

// BenchmarkCycle is TryBegin and Complete for a new message, in a guard that is full.
func BenchmarkCycle(b *testing.B) {
	for _, tracked := range []int{10_000, 100_000, 4_000_000} {
		b.Run(fmt.Sprintf("tracked=%d/serial", tracked), func(b *testing.B) {
			g, ids := newGuard(b, idem.WithMaxTracked(tracked)), new(idSource)
			cycle(g, ids, tracked+tracked/4)
			b.ReportAllocs()
			b.ResetTimer()
			cycle(g, ids, b.N)
		})
		b.Run(fmt.Sprintf("tracked=%d/parallel", tracked), func(b *testing.B) {
			g := newGuard(b, idem.WithMaxTracked(tracked))
			cycle(g, new(idSource), tracked+tracked/4)
			parallelCycles(b, g)
		})
	}
}

// parallelCycles runs 16 goroutines for each processor.
func parallelCycles(b *testing.B, g *idem.Generational) {
	var goroutines atomic.Uint64
	b.SetParallelism(16)
	b.ReportAllocs()
	b.ResetTimer()
	b.RunParallel(func(pb *testing.PB) {
		ids := &idSource{n: goroutines.Add(1) << 40}
		for pb.Next() {
			cycle(g, ids, 1)
		}
	})
}

// BenchmarkCycleBesideHeldCopies is the same while copies of another message wait.
func BenchmarkCycleBesideHeldCopies(b *testing.B) {
	for _, copies := range []int{0, 200_000} {
		b.Run(fmt.Sprintf("copies=%d", copies), func(b *testing.B) {
			g, ctx := newGuard(b), context.Background()
			claim := begin(b, g, idem.ID("held"))
			var held sync.WaitGroup
			held.Add(copies)
			for range copies {
				go func() {
					defer held.Done()
					_, _ = idem.Do(ctx, g, idem.ID("held"), nil)
				}()
			}
			for g.Stats().DuplicatesInFlight < uint64(copies) {
				cycle(g, new(idSource), 1)
			}
			parallelCycles(b, g)
			b.StopTimer()
			g.Complete(ctx, claim)
			held.Wait()
		})
	}
}

// BenchmarkDuplicate is TryBegin for a message that is completed.
func BenchmarkDuplicate(b *testing.B) {
	g, ctx, ids := newGuard(b), context.Background(), numberedUpTo(40_000)
	complete(b, g, ids...)
	b.ReportAllocs()
	b.ResetTimer()
	for i := range b.N {
		g.TryBegin(ctx, ids[i%len(ids)])
	}
}

// freeDelivery costs nothing itself.
type freeDelivery struct {
	idem.Delivery
	id      idem.Identity
	outcome idem.Outcome
}

func (d *freeDelivery) Identity() (idem.Identity, error) { return d.id, nil }
func (d *freeDelivery) Lost() bool                       { return false }
func (d *freeDelivery) Settled() idem.Outcome            { return d.outcome }
func (d *freeDelivery) Ack(context.Context) error        { d.outcome = idem.Ack; return nil }

// BenchmarkReceive is a new message through a Receiver with the default settings.
func BenchmarkReceive(b *testing.B) {
	for name, guard := range map[string]idem.IdempotencyGuard{"guard=off": nil, "guard=memory": newGuard(b)} {
		b.Run(name, func(b *testing.B) {
			r := &idem.Receiver[*freeDelivery]{Guard: guard, Handle: func(context.Context, *freeDelivery) error { return nil }}
			d, ids := new(freeDelivery), new(idSource)
			b.ReportAllocs()
			for b.Loop() {
				*d = freeDelivery{id: ids.next()}
				if err := r.Receive(context.Background(), d); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// extendedDelivery has an ack deadline.
type extendedDelivery struct {
	freeDelivery
	group string
}

func (*extendedDelivery) Extend(context.Context) time.Duration { return 10 * time.Second }

// BenchmarkConsume is a new message through Consume with a guard, Timeout, Group and Extend. Two of
// its allocations are the delivery and its id.
func BenchmarkConsume(b *testing.B) {
	for _, count := range []int{8, 1000} {
		b.Run(fmt.Sprintf("groups=%d", count), func(b *testing.B) {
			r := &idem.Receiver[*extendedDelivery]{
				Guard:   newGuard(b),
				Timeout: 20 * time.Second,
				Group:   func(d *extendedDelivery) string { return d.group },
				Handle:  func(ctx context.Context, _ *extendedDelivery) error { return ctx.Err() },
				Logger:  slog.New(slog.DiscardHandler),
			}
			groups, n := numberedUpTo(count), 0
			b.ReportAllocs()
			b.ResetTimer()
			err := r.Consume(b.Context(), 16, func(context.Context) (*extendedDelivery, error) {
				if n++; n > b.N {
					return nil, io.EOF
				}
				return &extendedDelivery{freeDelivery{id: idem.ID(strconv.Itoa(n))}, groups[n%count].ID}, nil
			})
			if err != nil {
				b.Fatal(err)
			}
		})
	}
}
