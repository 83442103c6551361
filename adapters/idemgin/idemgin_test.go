package idemgin_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemgin"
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
	assert.Nil(t, idemgin.Context(httptest.NewRequest(http.MethodPost, "/", nil)))
	assert.PanicsWithValue(t, "idemgin: the endpoint is nil", func() { idemgin.Middleware(nil) })
}

func newRouter(handlers ...gin.HandlerFunc) *gin.Engine {
	gin.SetMode(gin.TestMode)
	router := gin.New()
	router.Any("/", handlers...)
	return router
}

func TestOnlySafeMethodsStream(t *testing.T) {
	router := newRouter(idemgin.Middleware(newEndpoint(t)), func(c *gin.Context) { c.Writer.Flush() })
	assert.True(t, send(router, http.MethodGet).Flushed)
	assert.False(t, send(router, http.MethodPost).Flushed)
}

func TestWriterIsLikeGins(t *testing.T) {
	handler := func(c *gin.Context) {
		c.Status(http.StatusTeapot)
		c.Status(http.StatusCreated)
		c.Header("Location", "/1")
		assert.Equal(t, -1, c.Writer.Size())
		_, _ = c.Writer.WriteString("paid")
		c.Status(http.StatusTeapot)
		assert.Equal(t, []int{201, 4}, []int{c.Writer.Status(), c.Writer.Size()})
	}
	want := send(newRouter(handler), http.MethodPost)
	assert.Equal(t, want, send(newRouter(idemgin.Middleware(newEndpoint(t)), handler), http.MethodPost))
}

func TestMiddlewareFurtherOut(t *testing.T) {
	outer := func(c *gin.Context) {
		_ = c.Error(io.EOF) // not the handler's
		c.Next()
		assert.Equal(t, 204, c.Writer.Status())
		assert.Len(t, c.Errors, 1)
		assert.Empty(t, idemstore.IDFrom(c))
		assert.Empty(t, idemstore.IDFrom(c.Request.Context()))
	}
	e := newEndpoint(t)
	router := newRouter(outer, idemgin.Middleware(e), idemgin.Middleware(e), func(c *gin.Context) {
		assert.NotEmpty(t, idemstore.IDFrom(c))
		c.Status(http.StatusNoContent)
		c.Abort()
	})
	send(router, http.MethodPost)
	assert.Equal(t, "true", send(router, http.MethodPost).Header().Get("Idempotent-Replayed"))
}

func TestCommittedThroughGinsContext(t *testing.T) {
	router := newRouter(idemgin.Middleware(newEndpoint(t)), func(c *gin.Context) {
		idemstore.Committed(c)
		c.Status(http.StatusBadGateway)
		_ = c.Error(io.EOF)
	})
	assert.Equal(t, 502, send(router, http.MethodPost).Code)
	assert.Equal(t, 409, send(router, http.MethodPost).Code)
}

func TestChainEndsAfterAPanic(t *testing.T) {
	recovery := gin.CustomRecoveryWithWriter(io.Discard, func(c *gin.Context, _ any) { c.Status(http.StatusBadGateway) })
	router := newRouter(recovery, idemgin.Middleware(newEndpoint(t)),
		func(*gin.Context) { panic("bug") },
		func(*gin.Context) { t.Error("the handler ran without a claim") })
	assert.Equal(t, 502, send(router, http.MethodPost).Code)
}

func TestUnknownRouteIsNotStored(t *testing.T) {
	gin.SetMode(gin.TestMode)
	router := gin.New()
	router.Use(idemgin.Middleware(newEndpoint(t)))
	assert.Equal(t, 404, send(router, http.MethodPost).Code)
	router.POST("/", func(c *gin.Context) { c.Status(http.StatusCreated) })
	assert.Equal(t, 201, send(router, http.MethodPost).Code)
}

// gin's recovery takes these for a client that has gone, and renders nothing. But the connection
// that broke may be the database's, or that of a proxied service.
func TestUnrenderedPanicIs500(t *testing.T) {
	for _, cause := range []error{syscall.ECONNRESET, http.ErrAbortHandler} {
		router := newRouter(gin.RecoveryWithWriter(io.Discard), idemgin.Middleware(newEndpoint(t)), func(c *gin.Context) {
			c.String(http.StatusCreated, "paid")
			panic(cause)
		})
		assert.Equal(t, 500, send(router, http.MethodPost).Code, cause)
	}
}

type repeatingRunner struct{}

func (repeatingRunner) Run(ctx context.Context, _ idemstore.Claim, _ time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	_, _ = work(ctx)
	_, err := work(ctx)
	return nil, err
}

func TestRefuseLeavesItsProblemToErrorMiddleware(t *testing.T) {
	e, err := idemhttp.New(repeatingRunner{}, "pay", idemhttp.Policy{
		Scope:  func(*http.Request) string { return "ann" },
		Refuse: func(_ http.ResponseWriter, r *http.Request, p idemhttp.Problem) { _ = idemgin.Context(r).Error(p) },
	})
	require.NoError(t, err)
	render := func(c *gin.Context) {
		c.Next()
		require.Len(t, c.Errors, 1)
		var p idemhttp.Problem
		require.ErrorAs(t, c.Errors[0], &p)
		c.Status(p.Status)
	}
	router := newRouter(render, idemgin.Middleware(e), func(c *gin.Context) { _ = c.Error(io.EOF) })
	assert.Equal(t, 503, send(router, http.MethodPost).Code)
}
