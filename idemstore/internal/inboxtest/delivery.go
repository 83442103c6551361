package inboxtest

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
)

// Delivery is an idem.Delivery without a broker.
type Delivery struct {
	ID      string
	Name    string // by which a batch's handler knows it
	IDErr   error
	settled atomic.Uint32
}

// Identity implements idem.Delivery.
func (d *Delivery) Identity() (idem.Identity, error) { return idem.IDAt(d.ID, queue), d.IDErr }

// Ack implements idem.Delivery.
func (d *Delivery) Ack(context.Context) error { return d.settle(idem.Ack) }

// Requeue implements idem.Delivery.
func (d *Delivery) Requeue(context.Context, error) error { return d.settle(idem.Requeue) }

// Reject implements idem.Delivery.
func (d *Delivery) Reject(context.Context, error) error { return d.settle(idem.Reject) }

// Settled implements idem.Delivery.
func (d *Delivery) Settled() idem.Outcome { return idem.Outcome(d.settled.Load()) }

// Lost implements idem.Delivery.
func (d *Delivery) Lost() bool { return false }

func (d *Delivery) settle(o idem.Outcome) error {
	d.settled.CompareAndSwap(uint32(idem.Unsettled), uint32(o))
	return nil
}

// Handler is the Handle of a Receiver.
type Handler = func(context.Context, *Delivery) error

// Receive gives a message to a Receiver that allows one attempt, and returns the result and the
// reason of its last event. After three retries it calls mend, unless that is nil.
func Receive(handle Handler, id string, mend func()) (last string) {
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Patience)
	defer cancel()
	retries := 0
	r := &idem.Receiver[*Delivery]{
		Handle:      handle,
		MaxAttempts: 1,
		Backoff:     func(int) time.Duration { return time.Millisecond },
		Logger:      slog.New(slog.DiscardHandler),
		Observe: func(_ context.Context, e idem.Event) {
			last = strings.TrimSpace(e.Result.String() + " " + e.Reason)
			if e.Result == idem.Skipped && e.Err != nil {
				last += ": " + e.Err.Error()
			}
			if e.Result == idem.Retried {
				if retries++; retries == 3 && mend != nil {
					mend()
				}
			}
		},
	}
	_ = r.Receive(ctx, &Delivery{ID: id}) // the event tells
	return last
}
