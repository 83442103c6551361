package idem_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"strconv"
	"testing"
	"time"

	"github.com/idem-go/idem"
)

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
