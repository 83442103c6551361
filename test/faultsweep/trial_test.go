package faultsweep

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

// trial is one run of a scenario.
type trial struct {
	*client
	backend *backend
	proxy   *testproxy.Proxy
	timeout time.Duration // of a call
	key     string        // names its message, its payment and its outbox
	charges atomic.Int64  // effects outside the database
	log     testkit.Log
}

func (c *trial) logger() *slog.Logger { return c.log.LoggerAt(slog.LevelDebug) }

// pay is the effect in a transaction. idem can't bound a handler's own statement, so if that
// hangs the connection is cut, as TCP keepalive would do.
func (c *trial) pay(ctx context.Context) error {
	defer time.AfterFunc(c.timeout, c.proxy.Cut).Stop()
	return c.insert(ctx, c.key)
}

// charge is the effect that no transaction covers.
func (c *trial) charge(context.Context) error {
	c.charges.Add(1)
	return nil
}

func (c *trial) effects(ctx context.Context) (n int64, err error) {
	if c.backend.offers >= transactions {
		n, err = c.backend.payments(ctx, c.key)
	}
	return n + c.charges.Load(), err
}

// twice sends a request and its duplicate. It counts the effects after each, since the duplicate
// would make up for a loss.
func (c *trial) twice(ctx context.Context, send func() error) error {
	for _, which := range []string{"the original", "the duplicate"} {
		if err := send(); err != nil {
			return fmt.Errorf("%s: %w", which, err)
		}
		n, err := c.effects(ctx)
		if err != nil {
			return err
		}
		if n != 1 {
			return fmt.Errorf("%d effects after %s", n, which)
		}
	}
	return nil
}

// deliver gives the trial's message to a Receiver that allows one attempt, and wants an ack.
func (c *trial) deliver(ctx context.Context, r *idem.Receiver[*delivery]) error {
	return c.deliverAs(ctx, c.key, r)
}

func (c *trial) deliverAs(ctx context.Context, id string, r *idem.Receiver[*delivery]) error {
	r.MaxAttempts, r.Logger = 1, c.logger()
	r.Backoff = func(int) time.Duration { return retryPause }
	d := &delivery{id: id}
	if err := r.Receive(ctx, d); d.Settled() != idem.Ack {
		return fmt.Errorf("the outcome is %v: %w", d.Settled(), err)
	}
	return nil
}

// drain runs a relay until the outbox is empty, stops it, and returns what it has published.
func (c *trial) drain(ctx context.Context, outbox idemoutbox.Store) (published []idemoutbox.Message, err error) {
	var mu sync.Mutex
	var begun atomic.Bool // until then, polling would only load the server
	relay := &idemoutbox.Relay{
		Store:        outbox,
		PollInterval: time.Second,
		Logger:       c.logger(),
		Publisher: idemoutbox.PublisherFunc(func(_ context.Context, msgs []idemoutbox.Message) []error {
			mu.Lock()
			defer mu.Unlock()
			published = append(published, msgs...)
			begun.Store(true)
			return make([]error, len(msgs))
		}),
	}
	relayCtx, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		for backoff.Sleep(ctx, retryPause) {
			if !begun.Load() {
				continue
			}
			if stats, err := c.backend.direct(c.key).Stats(ctx); err == nil && stats.Backlog == 0 {
				return
			}
		}
	}()
	err = relay.Run(relayCtx)
	return published, err
}

// delivery is an idem.Delivery without a broker.
type delivery struct {
	id      string
	outcome atomic.Uint32
}

func (d *delivery) Identity() (idem.Identity, error)     { return idem.ID(d.id), nil }
func (d *delivery) Ack(context.Context) error            { return d.settle(idem.Ack) }
func (d *delivery) Requeue(context.Context, error) error { return d.settle(idem.Requeue) }
func (d *delivery) Reject(context.Context, error) error  { return d.settle(idem.Reject) }
func (d *delivery) Settled() idem.Outcome                { return idem.Outcome(d.outcome.Load()) }
func (d *delivery) Lost() bool                           { return false }

func (d *delivery) settle(o idem.Outcome) error {
	d.outcome.CompareAndSwap(uint32(idem.Unsettled), uint32(o))
	return nil
}
