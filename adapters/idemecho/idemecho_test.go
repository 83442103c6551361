package idemecho_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/labstack/echo/v4"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemecho"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
)

// What commits and what rolls back is tested on PostgreSQL, in test/routers.

func newEndpoint(t *testing.T) *idemhttp.Endpoint {
	runner := &idemstore.ClaimFirst{Store: idemstore.NewMemory()}
	e, err := idemhttp.New(runner, "pay", idemhttp.Policy{Scope: func(*http.Request) string { return "ann" }})
	require.NoError(t, err)
	return e
}

func send(h http.Handler, method string) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequest(method, "/", nil)
	r.Header.Set("Idempotency-Key", "k1")
	h.ServeHTTP(w, r)
	return w
}

func TestMisuse(t *testing.T) {
	assert.Nil(t, idemecho.Context(httptest.NewRequest(http.MethodPost, "/", nil)))
	assert.PanicsWithValue(t, "idemecho: the endpoint is nil", func() { idemecho.Middleware(nil) })
}

func newRouter(t *testing.T, handler echo.HandlerFunc) *echo.Echo {
	router := echo.New()
	router.Any("/", handler, idemecho.Middleware(newEndpoint(t)))
	return router
}

func fails(echo.Context) error { return io.EOF }

func TestOnlySafeMethodsStream(t *testing.T) {
	router := newRouter(t, func(c echo.Context) error {
		defer c.Response().Flush()
		return c.String(http.StatusOK, "event")
	})
	assert.True(t, send(router, http.MethodGet).Flushed)
	assert.False(t, send(router, http.MethodPost).Flushed)
}

func TestMiddlewareFurtherOutTranslatesAnError(t *testing.T) {
	router := newRouter(t, fails)
	router.Use(func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error {
			assert.Equal(t, io.EOF, next(c))
			assert.Empty(t, idemstore.IDFrom(c.Request().Context()))
			return echo.ErrPaymentRequired
		}
	})
	assert.Equal(t, 402, send(router, http.MethodPost).Code)
}

func TestHooksFurtherOutRunOnceForEachResponse(t *testing.T) {
	router := newRouter(t, func(c echo.Context) error { return c.NoContent(http.StatusCreated) })
	router.Use(func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error {
			c.Response().Before(func() { c.Response().Header().Add("X-Hook", "ran") })
			return next(c)
		}
	})
	for range 2 {
		assert.Equal(t, []string{"ran"}, send(router, http.MethodPost).Header()["X-Hook"])
	}
}

func TestErrorWithoutAStatusIs500(t *testing.T) {
	router := newRouter(t, fails)
	assert.Equal(t, 500, send(router, http.MethodPost).Code, "the default error handler")

	router.HTTPErrorHandler = func(err error, c echo.Context) { _, _ = io.WriteString(c.Response(), err.Error()) }
	assert.Equal(t, 500, send(router, http.MethodPost).Code, "only a body")

	calls := 0
	router.Pre(idemecho.EnsureResponse)
	router.HTTPErrorHandler = func(error, echo.Context) { calls++ }
	assert.Equal(t, 500, send(router, http.MethodPost).Code, "nothing")
	assert.Equal(t, 1, calls)

	router.Use(func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error {
			_ = next(c)
			return nil
		}
	})
	assert.Equal(t, 500, send(router, http.MethodPost).Code, "a dropped error")
}

func TestPanicWithoutAStatusIs500(t *testing.T) {
	router := newRouter(t, func(echo.Context) error { panic("bug") })
	router.Use(func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error {
			assert.Panics(t, func() { _ = next(c) })
			_, err := io.WriteString(c.Response(), "sorry")
			return err
		}
	})
	assert.Equal(t, 500, send(router, http.MethodPost).Code)
}

func TestUnrenderedErrorCallRollsBack(t *testing.T) {
	router := newRouter(t, func(c echo.Context) error {
		c.Error(io.EOF)
		return nil
	})
	var handled []error
	router.HTTPErrorHandler = func(err error, _ echo.Context) { handled = append(handled, err) }
	for range 2 {
		assert.Equal(t, 500, send(router, http.MethodPost).Code)
	}
	assert.Equal(t, []error{io.EOF, io.EOF}, handled)
}

func TestCustomContextKeepsItsType(t *testing.T) {
	type custom struct{ echo.Context }
	router := newRouter(t, func(c echo.Context) error { return c.(*custom).NoContent(http.StatusCreated) })
	router.Use(func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error { return next(&custom{c}) }
	})
	assert.Equal(t, 201, send(router, http.MethodPost).Code)
}

func TestBeforeRouting(t *testing.T) {
	router := echo.New()
	router.Pre(idemecho.Middleware(newEndpoint(t)))
	router.POST("/", func(c echo.Context) error { return c.NoContent(http.StatusCreated) })
	assert.Equal(t, 201, send(router, http.MethodPost).Code)
}
