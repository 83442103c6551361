package idemgin_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gin-gonic/gin"
	"github.com/stretchr/testify/assert"

	"github.com/idem-go/idem/adapters/idemgin"
)

func TestBodyThatWasBoundFurtherOut(t *testing.T) {
	bind := func(c *gin.Context) { assert.NoError(t, c.ShouldBindBodyWithJSON(new(int))) }
	echo := func(c *gin.Context) { _, _ = io.Copy(c.Writer, c.Request.Body) }
	for _, length := range []int64{-1, 3} {
		post := func(h http.Handler, amount string) *httptest.ResponseRecorder {
			w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", strings.NewReader(amount))
			r.ContentLength = length
			r.Header.Set("Idempotency-Key", "k1")
			h.ServeHTTP(w, r)
			return w
		}
		router := newRouter(bind, idemgin.Middleware(newEndpoint(t)), echo)
		assert.Equal(t, "500", post(router, "500").Body.String())
		assert.Equal(t, "true", post(router, "500").Header().Get("Idempotent-Replayed"))
		assert.Equal(t, 422, post(router, "900").Code)

		replace := func(c *gin.Context) { c.Request.Body = io.NopCloser(strings.NewReader("decrypted")) }
		router = newRouter(bind, replace, idemgin.Middleware(newEndpoint(t)), echo)
		assert.Equal(t, "decrypted", post(router, "500").Body.String(), "a body that was put back stays")
	}
}

func TestForwardThroughTheMiddlewareAgain(t *testing.T) {
	for status, retry := range map[int]int{201: 409, 402: 402} {
		var router *gin.Engine
		middleware := idemgin.Middleware(newEndpoint(t))
		router = newRouter(middleware, middleware, func(c *gin.Context) {
			c.Request.URL.Path = "/v2"
			router.HandleContext(c)
		})
		router.POST("/v2", middleware, func(c *gin.Context) { c.String(status, "v2") })
		first := send(router, http.MethodPost)
		assert.Equal(t, status, first.Code)
		assert.Equal(t, "v2", first.Body.String())
		assert.Equal(t, retry, send(router, http.MethodPost).Code)
	}
}
