package routers

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/gin-gonic/gin"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemgin"
	"github.com/idem-go/idem/idemhttp"
)

// HandleContext resets gin's context, so the next handler writes straight to the client. A success
// that goes past the buffer in this way still commits.
func TestGinForwards(t *testing.T) {
	const cut = 0
	gin.SetMode(gin.TestMode)
	pool, store := openDatabase(t)
	for name, c := range map[string]struct {
		testCase
		retry int
	}{
		"created":      {testCase{ending: paid, status: 201, rows: 1}, 409},
		"declined":     {testCase{ending: writes(402, "no"), status: 402}, 402},
		"error":        {testCase{ending: fails(errOther), status: cut}, cut},
		"commit fails": {testCase{ending: paid, commitFails: true, status: cut}, cut},
		"panic":        {testCase{ending: ending{gin: func(*gin.Context) { panic("bug") }}, status: 500}, 500},
		"late panic":   {testCase{ending: cases["panic after 201"].ending, status: cut}, cut},
		"half a page":  {testCase{ending: cases["rendering fails halfway"].ending, status: cut}, cut},
		"late error":   {testCase{ending: cases["error after 201"].ending, status: 201, rows: 1}, 409},
	} {
		t.Run(name, func(t *testing.T) {
			endpoint, err := idemhttp.New(store.InTx(pgx.TxOptions{}), name, idemhttp.Policy{
				Scope:  func(*http.Request) string { return "ann" },
				Logger: slog.New(slog.DiscardHandler),
			})
			require.NoError(t, err)
			s := &service{testCase: c.testCase, t: t, pool: pool}
			router := gin.New()
			router.POST("/v1", gin.RecoveryWithWriter(io.Discard), idemgin.Middleware(endpoint), func(c *gin.Context) {
				c.Request.URL.Path = "/v2"
				router.HandleContext(c)
			})
			router.POST("/v2", func(c *gin.Context) { s.pay(c) }, s.gin)
			srv := httptest.NewServer(router)
			defer srv.Close()

			post := func() int {
				r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, srv.URL+"/v1", nil)
				require.NoError(t, err)
				r.Header.Set("Idempotency-Key", "k1")
				resp, err := srv.Client().Do(r)
				if err != nil {
					return cut
				}
				defer resp.Body.Close()
				return resp.StatusCode
			}
			assert.Equal(t, []int{c.status, c.retry}, []int{post(), post()})
			s.checkRows(t)
		})
	}
}
