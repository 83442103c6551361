package idemecho5_test

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/labstack/echo/v5"
	"github.com/labstack/echo/v5/middleware"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemecho5"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
)

// The cases that all routers share are tested on PostgreSQL, in test/routers.

func newRouter(t *testing.T, handler echo.HandlerFunc) *echo.Echo {
	endpoint, err := idemhttp.New(idemtest.NewDB(), "pay", idemhttp.Policy{
		Scope: func(*http.Request) string { return "ann" }, Logger: slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	router := echo.New()
	router.Any("/", handler, idemecho5.Middleware(endpoint))
	return router
}

func send(h http.Handler, method string) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequest(method, "/", nil)
	r.Header.Set("Idempotency-Key", "k1")
	r.Header.Set("Accept-Encoding", "gzip")
	h.ServeHTTP(w, r)
	return w
}

func fails(*echo.Context) error { return io.EOF }

func TestMisuse(t *testing.T) {
	assert.Nil(t, idemecho5.Context(httptest.NewRequest(http.MethodPost, "/", nil)))
	assert.PanicsWithValue(t, "idemecho5: the endpoint is nil", func() { idemecho5.Middleware(nil) })
}

func TestOnlySafeMethodsStream(t *testing.T) {
	router := newRouter(t, func(c *echo.Context) error {
		defer c.Response().(http.Flusher).Flush()
		return c.String(http.StatusOK, "event")
	})
	assert.True(t, send(router, http.MethodGet).Flushed)
	assert.False(t, send(router, http.MethodPost).Flushed)
}

func TestAnErrorAfterASuccessRollsBack(t *testing.T) {
	for status, want := range map[int]int{201: 500, 303: 500, 402: 402} {
		router := newRouter(t, func(c *echo.Context) error {
			idemtest.AfterCommit(c.Request().Context(), func(context.Context) { t.Errorf("%d has committed", status) })
			_ = c.String(status, "half")
			return io.EOF
		})
		assert.Equal(t, want, send(router, http.MethodPost).Code)
	}
}

func TestMiddlewareFurtherOutHasItsOwnRequestAndResponse(t *testing.T) {
	router := newRouter(t, fails)
	router.Use(func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c *echo.Context) error {
			assert.Equal(t, io.EOF, next(c))
			assert.Empty(t, idemstore.IDFrom(c.Request().Context()))
			return echo.NewHTTPError(http.StatusPaymentRequired, "declined")
		}
	})
	assert.Equal(t, 402, send(router, http.MethodPost).Code)
}

// The compressor holds a short response's status back.
func TestBehindCompression(t *testing.T) {
	for status, err := range map[int]error{201: nil, 402: io.EOF} {
		router := newRouter(t, func(c *echo.Context) error { _ = c.String(status, "short"); return err })
		router.Pre(idemecho5.EnsureResponse)
		router.Use(middleware.GzipWithConfig(middleware.GzipConfig{MinLength: 100}))
		for range 2 {
			got := send(router, http.MethodPost)
			assert.Equal(t, status, got.Code)
			assert.Equal(t, "short", got.Body.String())
		}
	}
}

func TestAFailureWithoutAStatusIs500(t *testing.T) {
	for _, handler := range []echo.HandlerFunc{fails, func(*echo.Context) error { panic("bug") }} {
		router := newRouter(t, handler)
		router.Use(middleware.Recover())
		assert.Equal(t, 500, send(router, http.MethodPost).Code, "the default error handler")

		router.HTTPErrorHandler = func(c *echo.Context, _ error) { _, _ = io.WriteString(c.Response(), "sorry") }
		assert.Equal(t, 500, send(router, http.MethodPost).Code, "only a body")

		calls := 0
		router.Pre(idemecho5.EnsureResponse)
		router.HTTPErrorHandler = func(*echo.Context, error) { calls++ }
		assert.Equal(t, 500, send(router, http.MethodPost).Code, "nothing")
		assert.Equal(t, 1, calls)

		router.Pre(func(next echo.HandlerFunc) echo.HandlerFunc {
			return func(c *echo.Context) error { _ = next(c); return nil }
		})
		assert.Equal(t, 500, send(router, http.MethodPost).Code, "a dropped error")
	}
}
