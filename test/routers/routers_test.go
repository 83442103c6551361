package routers

import (
	"context"
	"encoding/json"
	"errors"
	"html/template"
	"io"
	"log/slog"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/gin-gonic/gin/render"
	"github.com/jackc/pgx/v5"
	"github.com/labstack/echo/v4"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
)

var (
	errDeclined = errors.New("declined") // error handlers render it as 402
	errOther    = errors.New("nothing renders this")
)

// ending is what a handler does after its INSERT.
type ending struct {
	std  func(http.ResponseWriter)
	gin  gin.HandlerFunc
	echo echo.HandlerFunc
}

func writes(status int, body string) ending {
	return ending{
		func(w http.ResponseWriter) { w.WriteHeader(status); _, _ = io.WriteString(w, body) },
		func(c *gin.Context) { c.String(status, "%s", body) },
		func(c echo.Context) error { return c.String(status, body) },
	}
}

func fails(err error) ending {
	return ending{gin: func(c *gin.Context) { _ = c.Error(err) }, echo: func(echo.Context) error { return err }}
}

var paid = writes(201, "paid")

// testCase is a request that is sent twice, and gets the same status and body both times.
type testCase struct {
	ending
	commitFails, runnerRepeats, noKey bool

	status     int
	body       string // or the type of a problem
	runs, rows int
}

var cases = map[string]testCase{
	"created":       {ending: paid, status: 201, body: "paid", runs: 1, rows: 1},
	"see other":     {ending: writes(303, ""), status: 303, runs: 1, rows: 1},
	"declined":      {ending: writes(402, "no"), status: 402, body: "no", runs: 2},
	"error":         {ending: fails(errDeclined), status: 402, body: "declined", runs: 2},
	"unrendered":    {ending: fails(errOther), status: 500, runs: 2},
	"abort":         {ending: ending{gin: (*gin.Context).Abort}, status: 500, runs: 2},
	"commit fails":  {ending: paid, commitFails: true, status: 500, body: idemhttp.TypeFailed, runs: 2},
	"too large":     {ending: writes(201, strings.Repeat("x", 1<<20+1)), status: 500, body: idemhttp.TypeFailed, runs: 2},
	"without a key": {ending: paid, noKey: true, status: 400, body: idemhttp.TypeKeyMissing},

	"work is repeated":         {ending: ending{std: paid.std, echo: paid.echo}, runnerRepeats: true, status: 201, body: "paid", runs: 2, rows: 1},
	"chain is repeated":        {ending: ending{gin: paid.gin}, runnerRepeats: true, status: 503, body: idemhttp.TypeRolledBack, runs: 2},
	"failed chain is repeated": {ending: ending{gin: fails(errDeclined).gin}, runnerRepeats: true, status: 503, body: idemhttp.TypeRolledBack, runs: 2},

	"only a status": {status: 204, runs: 1, rows: 1, ending: ending{
		func(w http.ResponseWriter) { w.WriteHeader(http.StatusNoContent) },
		func(c *gin.Context) { c.Status(204) },
		func(c echo.Context) error { return c.NoContent(204) },
	}},
	"nothing": {status: 200, runs: 1, rows: 1, ending: ending{
		func(http.ResponseWriter) {},
		func(*gin.Context) {},
		func(echo.Context) error { return nil },
	}},
	"panic after 201": {status: 500, runs: 2, ending: ending{
		func(w http.ResponseWriter) { paid.std(w); panic("bug") },
		func(c *gin.Context) { paid.gin(c); panic("bug") },
		func(c echo.Context) error { _ = paid.echo(c); panic("bug") },
	}},
	"error after 201": {status: 201, body: "paid", runs: 1, rows: 1, ending: ending{
		gin:  func(c *gin.Context) { paid.gin(c); _ = c.Error(errOther); c.Abort() },
		echo: func(c echo.Context) error { _ = paid.echo(c); return errOther },
	}},
	"error with a status": {status: 402, body: "declined", runs: 2, ending: ending{
		gin:  func(c *gin.Context) { _ = c.AbortWithError(402, errDeclined) },
		echo: func(c echo.Context) error { c.Error(errDeclined); return nil },
	}},
	"body can't be rendered": {status: 500, runs: 2, ending: ending{
		gin:  func(c *gin.Context) { c.JSON(201, math.NaN()) },
		echo: func(c echo.Context) error { return c.JSON(201, math.NaN()) },
	}},
	"rendering fails halfway": {status: 500, body: idemhttp.TypeFailed, runs: 2, ending: ending{
		gin:  func(c *gin.Context) { c.Render(201, render.HTML{Template: receipt, Data: 5}) },
		echo: func(c echo.Context) error { return c.JSONP(201, "show", math.NaN()) },
	}},
	"XML fails halfway": {status: 500, body: idemhttp.TypeFailed, runs: 2, ending: ending{
		gin:  func(c *gin.Context) { c.XML(201, halfXML) },
		echo: func(c echo.Context) error { return c.XML(201, halfXML) },
	}},
	"stream fails halfway": {status: 500, body: idemhttp.TypeFailed, runs: 2, ending: ending{
		gin:  func(c *gin.Context) { c.DataFromReader(201, -1, "text/plain", halfStream(), nil) },
		echo: func(c echo.Context) error { return c.Stream(201, "text/plain", halfStream()) },
	}},
	"half a refusal": {status: 402, body: "half", runs: 2, ending: ending{
		gin:  func(c *gin.Context) { c.DataFromReader(402, -1, "text/plain", halfStream(), nil) },
		echo: func(c echo.Context) error { return c.Stream(402, "text/plain", halfStream()) },
	}},
}

var (
	receipt = template.Must(template.New("").Parse("<p>paid {{.Missing}}"))
	halfXML = []any{strings.Repeat("x", 10_000), make(chan int)}
)

func halfStream() io.Reader { return iotest.TimeoutReader(strings.NewReader("half")) }

func TestRouters(t *testing.T) {
	pool, store := openDatabase(t)
	for caseName, c := range cases {
		for routerName, newRouter := range routers {
			name, runner := caseName+"/"+routerName, store.InTx(pgx.TxOptions{})
			if c.runnerRepeats {
				runner = repeating{runner}
			}
			endpoint, err := idemhttp.New(runner, name, idemhttp.Policy{
				Scope:  func(*http.Request) string { return "ann" },
				Logger: slog.New(slog.DiscardHandler),
			})
			require.NoError(t, err)
			s := &service{testCase: c, pool: pool}
			if router := newRouter(s, endpoint); router != nil {
				t.Run(name, func(t *testing.T) { s.check(t, router) })
			}
		}
	}
}

func (s *service) check(t *testing.T, router http.Handler) {
	s.t = t
	srv := httptest.NewServer(router)
	defer srv.Close()
	for attempt := range 2 {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, srv.URL+"/payments", strings.NewReader("{}"))
		require.NoError(t, err)
		if !s.noKey {
			r.Header.Set("Idempotency-Key", "k1")
		}
		resp, err := srv.Client().Do(r)
		require.NoError(t, err)
		body, err := io.ReadAll(resp.Body)
		require.NoError(t, errors.Join(err, resp.Body.Close()))
		var problem idemhttp.Problem
		if json.Unmarshal(body, &problem) == nil {
			body = []byte(problem.Type)
		}
		assert.Equal(t, s.status, resp.StatusCode)
		assert.Equal(t, s.body, string(body))
		assert.Equal(t, attempt == 1 && s.rows == 1, resp.Header.Get("Idempotent-Replayed") == "true", "replayed")
	}
	s.checkRows(t)
	assert.EqualValues(t, s.runs, s.calls.Load(), "runs")
}

func (s *service) checkRows(t *testing.T) {
	var rows int
	require.NoError(t, s.pool.QueryRow(t.Context(), "SELECT count(*) FROM payments WHERE test = $1", t.Name()).Scan(&rows))
	assert.Equal(t, s.rows, rows, "rows")
}

// repeating rolls the work back and runs it again, like a Runner that retries deadlocks.
type repeating struct{ inTx idemstore.Runner }

func (r repeating) Run(ctx context.Context, c idemstore.Claim, keep time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	_, _ = r.inTx.Run(ctx, c, keep, func(ctx context.Context) ([]byte, error) {
		_, _ = work(ctx)
		return nil, errors.New("deadlock")
	})
	return r.inTx.Run(ctx, c, keep, work)
}
