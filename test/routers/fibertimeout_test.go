package routers

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/timeout"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemfiber"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

// placement is where the timeout middleware stands, as seen from idemfiber's.
type placement int

const (
	inside placement = iota
	around
	before // registered on its own
)

func TestALateHandlerOfFiberDoesNotPayTwice(t *testing.T) {
	pool, backends := openBackends(t)
	for _, backendName := range []string{"pgstore", "sqlstore"} {
		for contextName, contextOf := range fiber3Contexts {
			for name, c := range map[string]struct {
				place      placement
				claimFirst bool
			}{
				"inside": {inside, false}, "around": {around, false}, "around ClaimFirst": {around, true}, "before ClaimFirst": {before, true},
			} {
				t.Run(backendName+"/"+contextName+"/"+name, func(t *testing.T) {
					b := backends[backendName]
					runner := b.inTx
					if c.claimFirst {
						runner = claimFirstOn(t, b.store)
					}
					url, finish := timeOut(t, runner, c.place, paid, func(c fiber.Ctx) error { return b.insert(contextOf(c), t) })
					lateErr := finish()
					paidLate := paymentsOf(t, pool) == 1
					if c.place == inside {
						require.Error(t, lateErr, "the late statement fails")
					}
					if c.claimFirst {
						assert.Equal(t, contextName != "Context", paidLate, "only the work's own context ends with the timeout")
					}
					assert.Equal(t, reply{201, "paid", paidLate}, jsonPayment.send(t, url))
					assert.Equal(t, 1, paymentsOf(t, pool))
				})
			}
		}
	}
}

func TestADeadlineOnTheAppCommitsNoHalfOfTheWork(t *testing.T) {
	pool, backends := openBackends(t)
	for name, test := range map[string]struct {
		body     string
		restores bool
	}{"plain": {}, "a part of the body": {body: "paid 1"}, "middleware restores the context": {restores: true}} {
		t.Run(name, func(t *testing.T) {
			b, deadline := backends["pgstore"], make(chan struct{})
			timed := timeout.New(func(c fiber.Ctx) error {
				assert.NoError(t, errors.Join(b.insert(c.Context(), t), c.SendString(test.body)))
				close(deadline)
				<-t.Context().Done()
				return context.DeadlineExceeded
			}, timeout.Config{Timeout: time.Hour})
			withDeadline := func(c fiber.Ctx) error {
				c.SetContext(expiring{c.Context(), deadline})
				return c.Next()
			}
			app, serve := fiber3App(renderFiberError)
			once := idemfiber.Middleware[fiber.Ctx](endpointFor(t, b.inTx, t.Name(), idemhttp.Policy{}))
			app.Post(paymentsPath, withDeadline, once, func(c fiber.Ctx) error {
				if test.restores {
					defer c.SetContext(c.Context())
				}
				_ = timed(c)
				return nil // as the timeout of Fiber 3.5 does
			})
			assert.GreaterOrEqual(t, jsonPayment.send(t, serve.start(t)).status, http.StatusBadRequest)
			assert.Zero(t, paymentsOf(t, pool))
		})
	}
}

func TestALateSuccessWithoutABodyIsKept(t *testing.T) {
	_, backends := openBackends(t)
	for status, runner := range map[int]idemstore.Runner{200: claimFirstOn(t, idemstore.NewMemory()), 204: backends["sqlstore"].inTx} {
		url, finish := timeOut(t, runner, around, writes(status, ""), func(fiber.Ctx) error { return nil })
		require.NoError(t, finish())
		assert.Equal(t, reply{status, "", true}, jsonPayment.send(t, url))
	}
}

func claimFirstOn(t *testing.T, store idemstore.Store) idemstore.Runner {
	runner := &idemstore.ClaimFirst{Store: patient{store}, Lease: time.Hour, Logger: slog.New(slog.DiscardHandler)}
	t.Cleanup(func() { assert.NoError(t, runner.Close(context.Background())) })
	return runner
}

// patient is a store whose claims and completions outlast ClaimFirst's deadline, for a machine that stalls.
type patient struct{ idemstore.Store }

func (s patient) Claim(ctx context.Context, c idemstore.Claim, lease time.Duration) (bool, error) {
	return s.Store.Claim(context.WithoutCancel(ctx), c, lease)
}

func (s patient) Complete(ctx context.Context, c idemstore.Claim, result []byte, keep time.Duration) error {
	return s.Store.Complete(context.WithoutCancel(ctx), c, result, keep)
}

// timeOut sends a request that v3's timeout middleware answers while the handler is about to pay. finish lets the
// handler go on, and returns the error of pay when all has ended. Later requests to the URL are in time.
func timeOut(t *testing.T, runner idemstore.Runner, place placement, end ending, pay fiber.Handler) (url string, finish func() error) {
	expired, resume, finished := make(chan struct{}), make(chan struct{}), make(chan struct{})
	hasExpired := func() bool { return expiring{expired: expired}.Err() != nil }
	var lateErr error
	handler := func(c fiber.Ctx) error {
		if hasExpired() {
			return errors.Join(pay(c), end.fiber(c))
		}
		close(expired)
		waitFor(t, resume)
		if _, ok := runner.(*idemstore.ClaimFirst); ok && place != inside {
			waitFor(t, c.Context().Done()) // the work's context learns of the timeout in another goroutine
		}
		lateErr = pay(c)
		return errors.Join(lateErr, end.fiber(c))
	}
	withTimeout := func(next fiber.Handler) fiber.Handler {
		timed := timeout.New(func(c fiber.Ctx) error {
			defer close(finished)
			return next(c)
		}, timeout.Config{Timeout: time.Hour})
		return func(c fiber.Ctx) error {
			if hasExpired() {
				return next(c)
			}
			c.SetContext(expiring{c.Context(), expired})
			return timed(c)
		}
	}

	app, serve := fiber3App(renderFiberError)
	once := idemfiber.Middleware[fiber.Ctx](endpointFor(t, runner, t.Name(), idemhttp.Policy{Wait: testkit.Patience}))
	switch place {
	case inside:
		app.Post(paymentsPath, once, withTimeout(handler))
	case around:
		app.Post(paymentsPath, withTimeout(once), handler)
	case before:
		app.Post(paymentsPath, withTimeout(fiber.Ctx.Next), once, handler)
	}
	url = serve.start(t)
	require.Equal(t, http.StatusServiceUnavailable, jsonPayment.send(t, url).status)
	return url, func() error {
		close(resume)
		testkit.Receive(t, "the late handler ends", finished)
		return lateErr
	}
}

// expiring is a context whose deadline passes when a channel is closed, so that no clock decides the order.
type expiring struct {
	context.Context
	expired <-chan struct{}
}

func (c expiring) Done() <-chan struct{} { return c.expired }

func (c expiring) Err() error {
	select {
	case <-c.expired:
		return context.DeadlineExceeded
	default:
		return nil
	}
}
