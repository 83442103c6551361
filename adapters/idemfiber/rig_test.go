package idemfiber_test

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gofiber/fiber/v2"
	"github.com/gofiber/fiber/v2/middleware/recover"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemfiber"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
)

// These tests run on Fiber v2, also with its own fasthttp. Those of v3, and on PostgreSQL, are in test/routers.

// service has the zero values of its settings until start.
type service struct {
	config fiber.Config
	policy idemhttp.Policy
	runner idemstore.Runner
	outer  fiber.Handler

	t        *testing.T
	address  string
	payments atomic.Int64 // those that are committed
}

func (s *service) pay(ctx context.Context) {
	idemtest.AfterCommit(ctx, func(context.Context) { s.payments.Add(1) })
}

// start serves a handler that pays, and goes on with then.
func (s *service) start(t *testing.T, then fiber.Handler) *service {
	if s.policy.Scope == nil {
		s.policy.Scope = func(*http.Request) string { return "ann" }
	}
	s.policy.Logger, s.config.DisableStartupMessage = slog.New(slog.DiscardHandler), true
	endpoint, err := idemhttp.New(cmp.Or[idemstore.Runner](s.runner, idemtest.NewDB()), "pay", s.policy)
	require.NoError(t, err)
	app := fiber.New(s.config)
	if s.outer != nil {
		app.Use(s.outer)
	} else {
		app.Use(recover.New())
	}
	app.Use(idemfiber.Middleware[*fiber.Ctx](endpoint), func(c *fiber.Ctx) error {
		s.pay(c.UserContext())
		return then(c)
	})
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s.t, s.address = t, listener.Addr().String()
	go func() { _ = app.Listener(listener) }()
	t.Cleanup(func() { _ = listener.Close() })
	return s
}

type response struct {
	status int
	header http.Header
	body   string
}

// send sends a request with the key k1, and with header's pairs of names and values.
func (s *service) send(method string, body io.Reader, header ...string) response {
	r, err := http.NewRequestWithContext(s.t.Context(), method, "http://"+s.address+"/payments?a=1", body)
	require.NoError(s.t, err)
	r.Close = true
	r.Header.Set("Idempotency-Key", "k1")
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	resp, err := http.DefaultClient.Do(r)
	require.NoError(s.t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	require.NoError(s.t, err)
	return response{resp.StatusCode, resp.Header, string(text)}
}

func (s *service) post(header ...string) response {
	return s.send(http.MethodPost, strings.NewReader("{}"), header...)
}

// raw sends text, and returns all that arrives until the server closes the connection.
func (s *service) raw(text string) string {
	conn, err := net.Dial("tcp", s.address)
	require.NoError(s.t, err)
	defer conn.Close()
	_, err = io.WriteString(conn, text)
	require.NoError(s.t, err)
	answer, _ := io.ReadAll(conn) // a server that leaves a body unread resets the connection
	return string(answer)
}

func paid(c *fiber.Ctx) error { return c.Status(http.StatusCreated).SendString("paid") }
