package routers

import (
	"errors"
	"testing"
	"time"

	fiber2 "github.com/gofiber/fiber/v2"
	timeout2 "github.com/gofiber/fiber/v2/middleware/timeout"
	"github.com/gofiber/fiber/v3"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemfiber"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/internal/testkit"
)

// These are the limits that idemfiber's documentation names. If one has gone, so should its sentence.
func TestLimitsOfFiber(t *testing.T) {
	pool, store := openDatabase(t)
	inTx := store.InTx(pgx.TxOptions{})
	// send sends a request to a handler of v3. It calls meanwhile with the reply, and then waits for the work's end.
	send := func(t *testing.T, handler fiber.Handler, meanwhile func(reply)) {
		app, serve := fiber3App(renderFiberError)
		once, ended := idemfiber.Middleware[fiber.Ctx](endpointFor(t, inTx, t.Name(), idemhttp.Policy{})), make(chan struct{})
		app.Post(paymentsPath, func(c fiber.Ctx) error { defer close(ended); return once(c) }, handler)
		meanwhile(jsonPayment.send(t, serve.start(t)))
		testkit.Receive(t, "the work ends", ended)
	}

	declines := func(t *testing.T, withTimeout func(fiber2.Handler) fiber2.Handler) int {
		app, serve := fiber2App(renderFiberError)
		once := idemfiber.Middleware[*fiber2.Ctx](endpointFor(t, inTx, t.Name(), idemhttp.Policy{}))
		app.Post(paymentsPath, once, withTimeout(func(c *fiber2.Ctx) error {
			assert.NoError(t, insertPayment(c.UserContext(), t, pool, false))
			return errDeclined
		}))
		return jsonPayment.send(t, serve.start(t)).status
	}
	t.Run("v2's timeout.New commits a declined payment", func(t *testing.T) {
		//nolint:staticcheck // the deprecated function is the subject
		assert.Equal(t, 200, declines(t, func(h fiber2.Handler) fiber2.Handler { return timeout2.New(h, time.Hour) }))
		assert.Equal(t, 1, paymentsOf(t, pool))
	})
	t.Run("v2's timeout.NewWithContext rolls it back", func(t *testing.T) {
		assert.Equal(t, 402, declines(t, func(h fiber2.Handler) fiber2.Handler { return timeout2.NewWithContext(h, time.Hour) }))
		assert.Zero(t, paymentsOf(t, pool))
	})

	t.Run("End answers before a commit that fails", func(t *testing.T) {
		answered := make(chan struct{})
		send(t, func(c fiber.Ctx) error {
			assert.NoError(t, errors.Join(insertPayment(c, t, pool, true), paid.fiber(c), c.End()))
			waitFor(t, answered)
			return nil
		}, func(got reply) {
			assert.Equal(t, paidNow, got)
			close(answered)
		})
		assert.Zero(t, paymentsOf(t, pool))
	})

	for name, err := range map[string]error{"Drop commits": nil, "Drop with an error rolls back": errOther} {
		t.Run(name, func(t *testing.T) {
			send(t, func(c fiber.Ctx) error {
				assert.NoError(t, errors.Join(insertPayment(c, t, pool, false), c.Drop()))
				return err
			}, func(got reply) { assert.Zero(t, got) })
			assert.Equal(t, err == nil, paymentsOf(t, pool) == 1, "committed")
		})
	}

	t.Run("under ClaimFirst a timeout inside lets a retry run beside the first", func(t *testing.T) {
		url, finish := timeOut(t, claimFirstOn(t, store), inside, paid, func(c fiber.Ctx) error { return insertPayment(c, t, pool, false) })
		assert.Equal(t, paidNow, jsonPayment.send(t, url))
		require.NoError(t, finish())
		assert.Equal(t, 2, paymentsOf(t, pool))
	})

	for name, want := range map[string]struct{ status, rows int }{"RequestCtx": {500, 0}, "Context": {201, 2}, "c": {201, 2}} {
		t.Run("a shutdown ends only fasthttp's context/"+name, func(t *testing.T) {
			stopped := make(chan error, 1)
			send(t, func(c fiber.Ctx) error {
				ctx, app := fiber3Contexts[name](c), c.App()
				assert.NoError(t, insertPayment(ctx, t, pool, false))
				go func() { stopped <- app.Shutdown() }()
				waitFor(t, c.RequestCtx().Done())
				return errors.Join(insertPayment(ctx, t, pool, false), paid.fiber(c))
			}, func(got reply) { assert.Equal(t, want.status, got.status) })
			require.NoError(t, testkit.Receive(t, "the shutdown ends", stopped))
			assert.Equal(t, want.rows, paymentsOf(t, pool))
		})
	}
}
