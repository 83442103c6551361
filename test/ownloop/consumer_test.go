package ownloop

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemtest"
)

// This file is the manual's consumer on amqp091 alone, and the manual's test of it, which needs no broker.

// errMalformed is what notify returns for an order that can never succeed.
var errMalformed = errors.New("the order is malformed")

type orderConsumer struct {
	guard  idem.IdempotencyGuard
	notify func(ctx context.Context, order []byte) error
}

// consume returns when ctx has ended or the channel has closed, and the workers have finished.
// So give each call inside notify a timeout, or one that hangs prevents a reconnect.
func (c *orderConsumer) consume(ctx context.Context, ch *amqp.Channel, queue string) error {
	const workers = 8
	if err := ch.Qos(workers, 0, false); err != nil {
		return err
	}
	// Unlike Consume, this stops the deliveries when ctx ends.
	deliveries, err := ch.ConsumeWithContext(ctx, queue, "", false, false, false, false, nil)
	if err != nil {
		return err
	}
	var running sync.WaitGroup
	for range workers {
		running.Add(1)
		go func() {
			defer running.Done()
			for d := range deliveries {
				if err := c.handle(ctx, d); err != nil {
					slog.Error("can't ack or nack an order", "id", d.MessageId, "error", err)
				}
			}
		}()
	}
	running.Wait()
	if ctx.Err() == nil {
		return errors.New("the broker has stopped delivering") // connect again, and keep the guard
	}
	return nil
}

func (c *orderConsumer) handle(ctx context.Context, d amqp.Delivery) error {
	for delay := 100 * time.Millisecond; ; delay *= 2 {
		if ch, ok := d.Acknowledger.(*amqp.Channel); ok && ch.IsClosed() {
			return amqp.ErrClosed // another replica may have the message by now
		}
		err := c.try(ctx, d)
		if err == nil {
			return d.Ack(false)
		}
		slog.Error("an order has failed", "id", d.MessageId, "error", err)
		switch {
		case errors.Is(err, errMalformed):
			return d.Reject(false) // to the queue's dead-letter exchange
		case ctx.Err() != nil: // a shutdown
			return d.Nack(false, true)
		case delay > 20*time.Second: // the waits add up to 25 seconds
			return d.Reject(true) // a requeue that counts towards the delivery limit on every version
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
		}
	}
}

func (c *orderConsumer) try(ctx context.Context, d amqp.Delivery) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("the handler panicked: %v", v)
		}
	}()
	_, err = idem.Do(ctx, c.guard, idem.IDAt(d.MessageId, "orders"), func(ctx context.Context) error {
		return c.notify(ctx, d.Body)
	})
	return err
}

// deletes stands in for the channel. For each ack or nack, it notes whether the broker would delete the
// message. If your queue has a dead-letter exchange, note false for every nack.
type deletes []bool

func (d *deletes) Ack(uint64, bool) error               { *d = append(*d, true); return nil }
func (d *deletes) Nack(_ uint64, _, requeue bool) error { *d = append(*d, !requeue); return nil }
func (d *deletes) Reject(_ uint64, requeue bool) error  { *d = append(*d, !requeue); return nil }

func TestOrderConsumer(t *testing.T) {
	for _, failure := range []string{"error", "panic", "shutdown"} {
		t.Run(failure, func(t *testing.T) { testOrderConsumer(t, failure) })
	}
}

func testOrderConsumer(t *testing.T, failure string) {
	idemtest.TestLoop(t, func(t testing.TB, work func(context.Context) error) func(context.Context, string) bool {
		guard, err := idem.NewGenerational()
		require.NoError(t, err)
		return func(ctx context.Context, id string) bool {
			ctx, shutDown := context.WithCancel(ctx)
			defer shutDown()
			c := &orderConsumer{guard: guard, notify: func(ctx context.Context, _ []byte) error {
				err := work(ctx)
				switch {
				case err != nil && failure == "panic":
					panic(err)
				case err != nil && failure == "shutdown":
					shutDown()
					return context.Canceled
				}
				return err
			}}
			var deleted deletes
			assert.NoError(t, c.handle(ctx, amqp.Delivery{Acknowledger: &deleted, MessageId: id}))
			assert.Len(t, deleted, 1, "each delivery is settled once")
			return !slices.Contains(deleted, false)
		}
	})
}
