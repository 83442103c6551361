package faultsweep

import (
	"context"
	"errors"
	"fmt"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
)

// batch gives two messages to a BatchInbox together. One pays, and the other enqueues an event. The
// handler replaces the driver's errors, and returns them as BatchErrors.
func (c *trial) batch(ctx context.Context) error {
	handle := idemstore.BatchInbox(c.inTx, "billing", func(ctx context.Context, batch []idem.Delivery) error {
		results := make(idem.BatchErrors, len(batch))
		for i, d := range batch {
			if c.effectOf(ctx, d) != nil {
				results[i] = errors.New("the payment failed")
			}
		}
		return results
	}, idem.BatchOptions{Size: 2})

	// While this one is running, the others wait for each other.
	blocker := &blockingDelivery{running: make(chan struct{}), done: ctx.Done()}
	go func() { _ = handle(ctx, blocker) }()
	<-blocker.running

	deliver := func(id string) error {
		return c.deliverAs(ctx, id, &idem.Receiver[*delivery]{Handle: func(ctx context.Context, d *delivery) error { return handle(ctx, d) }})
	}
	return c.twice(ctx, func() error {
		second := make(chan error, 1)
		go func() { second <- deliver(c.key + " event") }()
		if err := errors.Join(deliver(c.key), <-second); err != nil {
			return err
		}
		stats, err := c.backend.direct(c.key).Stats(ctx)
		if err == nil && stats.Backlog != 1 {
			return fmt.Errorf("%d events were enqueued", stats.Backlog)
		}
		return err
	})
}

func (c *trial) effectOf(ctx context.Context, d idem.Delivery) error {
	if id, _ := d.Identity(); id.ID == c.key {
		return c.pay(ctx)
	}
	return c.enqueue(ctx, c.key, idemoutbox.Message{Topic: "paid"})
}

// blockingDelivery keeps its batch running, without a call of the database.
type blockingDelivery struct {
	delivery
	running chan struct{}
	done    <-chan struct{}
}

func (d *blockingDelivery) Identity() (idem.Identity, error) {
	close(d.running)
	<-d.done
	return idem.Identity{}, errors.New("the trial is over")
}
