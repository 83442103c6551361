package idemfiber_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/gofiber/fiber/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemfiber"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
)

func TestMisuse(t *testing.T) {
	assert.Nil(t, idemfiber.Context[*fiber.Ctx](httptest.NewRequest(http.MethodPost, "/", nil)))
	assert.PanicsWithValue(t, "idemfiber: the endpoint is nil", func() { idemfiber.Middleware[*fiber.Ctx](nil) })
}

func TestWhatCommits(t *testing.T) {
	stream := func(r func() io.Reader, size int) fiber.Handler {
		return func(c *fiber.Ctx) error { return c.Status(201).SendStream(r(), size) }
	}
	whole := func() io.Reader { return strings.NewReader("paid") }
	for name, c := range map[string]struct {
		then     fiber.Handler
		status   int
		body     string
		payments int64
	}{
		"created":        {paid, 201, "paid", 1},
		"nothing":        {func(*fiber.Ctx) error { return nil }, 200, "", 1},
		"declined":       {func(c *fiber.Ctx) error { return c.Status(402).SendString("no") }, 402, "no", 0},
		"error":          {func(*fiber.Ctx) error { return fiber.NewError(402, "no") }, 402, "no", 0},
		"late error":     {func(c *fiber.Ctx) error { _ = paid(c); return io.EOF }, 500, "EOF", 0},
		"late panic":     {func(c *fiber.Ctx) error { _ = paid(c); panic("bug") }, 500, "bug", 0},
		"invalid status": {func(c *fiber.Ctx) error { return c.SendStatus(103) }, 500, "is 103", 0},
		"stream":         {stream(whole, 4), 201, "paid", 1},
		"unsized stream": {stream(whole, -1), 201, "paid", 1},
		"short stream":   {stream(whole, 5), 500, idemhttp.TypeFailed, 0},
		"broken stream":  {stream(func() io.Reader { return iotest.TimeoutReader(whole()) }, -1), 500, idemhttp.TypeFailed, 0},
		"endless stream": {stream(func() io.Reader { return zeros{} }, -1), 500, idemhttp.TypeFailed, 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := new(service).start(t, c.then)
			for range 2 {
				got := s.post()
				assert.Equal(t, c.status, got.status)
				assert.Contains(t, got.body, c.body)
			}
			assert.Equal(t, c.payments, s.payments.Load())
		})
	}
}

func TestSafeMethodsPass(t *testing.T) {
	s := new(service).start(t, paid)
	for _, method := range []string{http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace} {
		assert.Equal(t, 201, s.send(method, nil, "Idempotency-Key", `"invalid`).status, method)
	}
}

func TestBothContextsHaveTheWorkUntilItEnds(t *testing.T) {
	type key struct{}
	s := &service{outer: func(c *fiber.Ctx) error {
		c.SetUserContext(context.WithValue(c.UserContext(), key{}, "outer"))
		return c.Next()
	}}
	s.config.ErrorHandler = func(c *fiber.Ctx, _ error) error {
		assert.Empty(t, idemstore.IDFrom(c.UserContext())+idemstore.IDFrom(c.Context()))
		assert.Equal(t, "outer", c.UserContext().Value(key{}))
		return c.SendStatus(402)
	}
	s.start(t, func(c *fiber.Ctx) error {
		assert.NotEmpty(t, idemstore.IDFrom(c.UserContext()))
		assert.Equal(t, idemstore.IDFrom(c.UserContext()), idemstore.IDFrom(c.Context()))
		assert.Equal(t, "outer", c.UserContext().Value(key{}))
		return io.EOF
	})
	assert.Equal(t, 402, s.post().status)
}

func TestAFailureIs500IfTheErrorHandlerSetsNoStatus(t *testing.T) {
	for want, then := range map[int]fiber.Handler{
		500: func(c *fiber.Ctx) error { _ = paid(c); return io.EOF },
		501: func(c *fiber.Ctx) error { _ = paid(c); panic("bug") },
		402: func(c *fiber.Ctx) error { c.Status(402); return io.EOF },
	} {
		s := &service{config: fiber.Config{ErrorHandler: func(*fiber.Ctx, error) error { return nil }}}
		got := s.start(t, func(c *fiber.Ctx) error {
			c.Set("Retry-After", "7")
			return then(c)
		}).post()
		assert.Equal(t, min(want, 500), got.status)
		assert.Empty(t, got.body)
		assert.Equal(t, "7", got.header.Get("Retry-After"))
	}
}

// abandonedCtx is a context as v3's timeout leaves it.
type abandonedCtx struct{ *fiber.Ctx }

func (abandonedCtx) IsAbandoned() bool { return true }

// A deadline further out has ended the outer context, and middleware inside has dropped the timeout's error.
func TestAnAbandonedRequestKeepsTheWorksContext(t *testing.T) {
	endpoint, err := idemhttp.New(idemtest.NewDB(), "outer", idemhttp.Policy{Scope: func(*http.Request) string { return "ann" }})
	require.NoError(t, err)
	ctx, end := context.WithCancel(t.Context())
	defer end()
	s := &service{outer: func(c *fiber.Ctx) error {
		c.SetUserContext(ctx)
		err := idemfiber.Middleware[abandonedCtx](endpoint)(abandonedCtx{c})
		assert.NotEmpty(t, idemstore.IDFrom(c.Context()))
		return err
	}}
	assert.Equal(t, 503, s.start(t, func(c *fiber.Ctx) error { end(); return c.SendStatus(503) }).post().status)
}

func TestAnAbortIsAnError(t *testing.T) {
	s := &service{outer: (*fiber.Ctx).Next} // without recovery, a panic would end the process
	assert.Equal(t, 500, s.start(t, func(*fiber.Ctx) error { panic(http.ErrAbortHandler) }).post().status)
	assert.Zero(t, s.payments.Load())
}

// runnerFunc is a Runner that calls the work as it likes.
type runnerFunc func(work func() error) error

func (f runnerFunc) Run(ctx context.Context, _ idemstore.Claim, _ time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	return nil, f(func() error { _, err := work(ctx); return err })
}

func TestAChainDoesNotRunTwice(t *testing.T) {
	s := &service{runner: runnerFunc(func(work func() error) error { _ = work(); return work() })}
	got := s.start(t, paid).post()
	assert.Equal(t, 503, got.status)
	assert.Contains(t, got.body, idemhttp.TypeRolledBack)
}

func TestHeaders(t *testing.T) {
	requests := 0
	outer := func(c *fiber.Ctx) error {
		requests++
		c.Set("X-Request", strings.Repeat("i", requests))
		c.Set("X-Removed", "outer")
		c.Cookie(&fiber.Cookie{Name: "outer", Value: "1"})
		return c.Next()
	}
	handler := func(c *fiber.Ctx) error {
		c.Location("/payments/1")
		c.Response().Header.Del("X-Removed")
		c.Cookie(&fiber.Cookie{Name: "inner", Value: "1"})
		return c.Status(201).JSON("paid")
	}
	s := (&service{outer: outer}).start(t, handler)
	for i, cookies := range []int{2, 1} {
		got := s.post().header
		assert.Equal(t, []string{strings.Repeat("i", i+1)}, got["X-Request"])
		assert.Equal(t, []string{"/payments/1"}, got["Location"])
		assert.Equal(t, []string{"application/json"}, got["Content-Type"])
		assert.Empty(t, got["X-Removed"])
		assert.Len(t, got["Set-Cookie"], cookies)
	}

	failingCommit := runnerFunc(func(work func() error) error { _ = work(); return io.EOF })
	got := (&service{outer: outer, runner: failingCommit}).start(t, handler).post()
	assert.Equal(t, 500, got.status)
	assert.Empty(t, got.header["Location"])
	assert.Equal(t, []string{"outer"}, got.header["X-Removed"])
	assert.Equal(t, []string{"outer=1; path=/; SameSite=Lax"}, got.header["Set-Cookie"])
}

func TestHeadersKeepTheirSpelling(t *testing.T) {
	s := (&service{config: fiber.Config{DisableHeaderNormalizing: true}}).start(t, func(c *fiber.Ctx) error {
		c.Set("x-receiptID", "7")
		return paid(c)
	})
	for range 2 {
		assert.Contains(t, s.raw("POST / HTTP/1.1\r\nHost: a\r\nidempotency-key: k1\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"), "\r\nx-receiptID: 7\r\n")
	}
	assert.EqualValues(t, 1, s.payments.Load())
}

// serveOnNetHTTP sends the request of service.post to a handler that writes only 201.
func serveOnNetHTTP(t *testing.T, db *idemtest.DB) *httptest.ResponseRecorder {
	endpoint, err := idemhttp.New(db, "pay", idemhttp.Policy{Scope: func(*http.Request) string { return "ann" }})
	require.NoError(t, err)
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/payments?a=1", strings.NewReader("{}"))
	r.Header.Set("Idempotency-Key", "k1")
	endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusCreated) })).ServeHTTP(w, r)
	return w
}

func TestTheDefaultContentTypeIsStored(t *testing.T) {
	db := idemtest.NewDB()
	(&service{runner: db}).start(t, func(c *fiber.Ctx) error { return c.SendString("<html>") }).post()
	w := serveOnNetHTTP(t, db)
	assert.Equal(t, "<html>", w.Body.String())
	assert.Equal(t, "text/plain; charset=utf-8", w.Header().Get("Content-Type"))
}

func TestAReplayWithoutAContentTypeKeepsTheOuterOne(t *testing.T) {
	db := idemtest.NewDB()
	serveOnNetHTTP(t, db)
	s := (&service{runner: db, outer: func(c *fiber.Ctx) error { return c.Type("json").Next() }}).start(t, paid)
	assert.Equal(t, "application/json", s.post().header.Get("Content-Type"))
	assert.Zero(t, s.payments.Load())
}

func TestAnOverriddenMethodCounts(t *testing.T) {
	s := (&service{outer: func(c *fiber.Ctx) error {
		c.Method(c.Get("X-Method"))
		return c.Next()
	}}).start(t, paid)
	for _, want := range []string{"", "true"} {
		assert.Equal(t, want, s.send(http.MethodGet, nil, "X-Method", "POST").header.Get("Idempotent-Replayed"))
	}
	assert.Equal(t, 422, s.send(http.MethodGet, nil, "X-Method", "DELETE").status)
}

func TestRestartRoutingStoresTheRealBody(t *testing.T) {
	s := new(service).start(t, func(c *fiber.Ctx) error {
		if c.Path() == "/v2" {
			return paid(c)
		}
		c.Path("/v2")
		return c.RestartRouting()
	})
	assert.Equal(t, []string{"paid", "paid"}, []string{s.post().body, s.post().body})
}

// Under ClaimFirst the endpoint begins to send a large response while it is still reading it.
func TestALargeResponseArrivesWhole(t *testing.T) {
	large := strings.Repeat("0123456789", 10_000)
	s := &service{runner: &idemstore.ClaimFirst{Store: idemstore.NewMemory()}, policy: idemhttp.Policy{MaxAnswer: 50_000}}
	s.start(t, func(c *fiber.Ctx) error { return c.SendStream(iotest.HalfReader(strings.NewReader(large)), len(large)) })
	assert.Equal(t, large, s.post().body)
	assert.Contains(t, s.post().body, idemhttp.TypeNoAnswer)
}
