package faultsweep

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/ctxjoin"
	"github.com/idem-go/idem/internal/testproxy"
)

// scenario is a use of idem. It returns an error if a promise is broken.
type scenario struct {
	name   string
	needs  feature
	layout idemstore.ClaimLayout
	faults []testproxy.Fault
	run    func(*trial, context.Context) error
}

var (
	allFaults     = testproxy.Faults()
	lostResponses = []testproxy.Fault{testproxy.CutResponse, testproxy.SilenceResponse}
)

var scenarios = []scenario{
	{"inbox", transactions, idemstore.HashedClaims, allFaults, inbox{}.scenario()},
	{"inbox with a timeout", transactions, idemstore.HashedClaims, append(lostResponses, testproxy.SilenceRequest), inbox{hasTimeout: true}.scenario()},
	{"inbox with its own error", allOfSQL, idemstore.HashedClaims, lostResponses, inbox{hidesError: true}.scenario()},
	{"batch", allOfSQL, idemstore.HashedClaims, allFaults, (*trial).batch},
	{"once", transactions, idemstore.HashedClaims, allFaults, (*trial).onceInTx},
	{"once under ClaimFirst", claims, idemstore.HashedClaims, allFaults, (*trial).onceUnderClaimFirst},
	{"endpoint", transactions, idemstore.HashedClaims, allFaults, (*trial).endpoint},
	{"guard", claims, idemstore.HashedClaims, allFaults, (*trial).guard},
	{"relay", transactions, idemstore.HashedClaims, allFaults, (*trial).relay},
	{"do", transactions, idemstore.HashedClaims, allFaults, (*trial).do},
	{"inbox with ordered claims", allOfSQL, idemstore.OrderedClaims, allFaults, inbox{}.scenario()},
	{"batch with ordered claims", allOfSQL, idemstore.OrderedClaims, allFaults, (*trial).batch},
	{"inbox with both rows", allOfSQL, idemstore.HashedAndOrderedClaims, allFaults, inbox{}.scenario()},
	{"batch with both rows", allOfSQL, idemstore.HashedAndOrderedClaims, allFaults, (*trial).batch},
}

// inbox is a consumer that pays and enqueues an event.
type inbox struct {
	hasTimeout bool // the Receiver's is shorter than that of a call
	hidesError bool // the handler replaces the driver's error
}

func (in inbox) scenario() func(*trial, context.Context) error {
	return func(c *trial, ctx context.Context) error { return c.inbox(ctx, in) }
}

func (c *trial) inbox(ctx context.Context, in inbox) error {
	handle := idemstore.Inbox(c.inTx, "billing", func(ctx context.Context, _ *delivery) error {
		err := c.payAndEnqueue(ctx)
		switch {
		case ctxjoin.HasEnded(ctx): // the one failure that would rightly use an attempt
			<-ctx.Done() // a socket's deadline can be ahead of the context's timer
			return idem.Transient(ctx.Err())
		case err != nil && in.hidesError:
			return errors.New("the payment failed")
		}
		return err
	})
	var timeout time.Duration
	if in.hasTimeout {
		timeout = c.timeout * 3 / 4
	}
	err := c.twice(ctx, func() error { return c.deliver(ctx, &idem.Receiver[*delivery]{Handle: handle, Timeout: timeout}) })
	if err != nil {
		return err
	}
	return c.wantOneEvent(ctx)
}

// do is a loop of the user's own, which allows one attempt.
func (c *trial) do(ctx context.Context) error {
	fingerprint := idemstore.WithDoFingerprint(idemstore.NewFingerprint(1, []byte(c.key)))
	err := c.twice(ctx, func() error {
		for {
			_, err := idemstore.Do(ctx, c.inTx, "billing", idem.ID(c.key), c.payAndEnqueue, fingerprint)
			if !idem.IsTransient(err) || !backoff.Sleep(ctx, retryPause) {
				return err
			}
		}
	})
	if err != nil {
		return err
	}
	return c.wantOneEvent(ctx)
}

func (c *trial) payAndEnqueue(ctx context.Context) error {
	if err := c.pay(ctx); err != nil {
		return err
	}
	return c.enqueue(ctx, c.key, idemoutbox.Message{Topic: "paid"})
}

func (c *trial) wantOneEvent(ctx context.Context) error {
	events, err := c.drain(ctx, c.backend.direct(c.key))
	if err == nil && len(events) != 1 {
		return fmt.Errorf("%d events were published", len(events))
	}
	return err
}

func (c *trial) onceInTx(ctx context.Context) error { return c.once(ctx, c.inTx, c.pay) }

func (c *trial) onceUnderClaimFirst(ctx context.Context) error {
	runner := &idemstore.ClaimFirst{Store: c.store, Logger: c.logger()}
	return errors.Join(c.once(ctx, runner, c.charge), runner.Close(ctx))
}

// once calls again after the errors for which the manual says so.
func (c *trial) once(ctx context.Context, runner idemstore.Runner, effect func(context.Context) error) error {
	return c.twice(ctx, func() error {
		for {
			result, err := idemstore.Once(ctx, runner, idemstore.Claim{ID: idemstore.NewID(c.key)}, time.Minute,
				func(ctx context.Context) (string, error) { return c.key, effect(ctx) })
			if err == nil && result != c.key {
				return fmt.Errorf("the result is %q", result)
			}
			again := errors.Is(err, idemstore.ErrRunning) || errors.Is(err, idemstore.ErrUnknown) || errors.Is(err, idemstore.ErrUnavailable)
			if !again || !backoff.Sleep(ctx, retryPause) {
				return err
			}
		}
	})
}

// endpoint has a client that retries after a 409 or a server error.
func (c *trial) endpoint(ctx context.Context) error {
	endpoint, err := idemhttp.New(c.inTx, "pay", idemhttp.Policy{Scope: func(*http.Request) string { return "user" }, Logger: c.logger()})
	if err != nil {
		return err
	}
	handler := endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c.pay(r.Context()) != nil {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		_, _ = io.WriteString(w, c.key)
	}))
	return c.twice(ctx, func() error {
		for {
			w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodPost, "/payments", nil)
			r.Header.Set("Idempotency-Key", c.key)
			handler.ServeHTTP(w, r)
			if w.Code == http.StatusOK && w.Body.String() == c.key {
				return nil
			}
			again := w.Code == http.StatusConflict || w.Code >= http.StatusInternalServerError
			if !again || !backoff.Sleep(ctx, retryPause) {
				return fmt.Errorf("the response is %d %s", w.Code, w.Body)
			}
		}
	})
}

// guard gives the message to one replica, and its duplicate to another.
func (c *trial) guard(ctx context.Context) error {
	return c.twice(ctx, func() error {
		guard, err := idemstore.NewGuard(c.store, "billing", idemstore.FailClosed(), idemstore.WithLease(5*time.Second), idemstore.WithLogger(c.logger()))
		if err != nil {
			return err
		}
		handle := func(ctx context.Context, _ *delivery) error { return c.charge(ctx) }
		return errors.Join(c.deliver(ctx, &idem.Receiver[*delivery]{Guard: guard, Handle: handle}), guard.Close(ctx))
	})
}

// relay publishes two events of one key. They may be repeated, but must first appear in order.
func (c *trial) relay(ctx context.Context) error {
	err := c.backend.commit(ctx, c.key, idemoutbox.Message{Topic: "created", Key: "order"}, idemoutbox.Message{Topic: "paid", Key: "order"})
	if err != nil {
		return err
	}
	events, err := c.drain(ctx, c.outbox(c.key))
	var topics []string
	for _, event := range events {
		if !slices.Contains(topics, event.Topic) {
			topics = append(topics, event.Topic)
		}
	}
	if err == nil && !slices.Equal(topics, []string{"created", "paid"}) {
		return fmt.Errorf("the published events are %v", topics)
	}
	return err
}
