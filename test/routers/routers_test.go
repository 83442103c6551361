package routers

import (
	"context"
	"errors"
	"html/template"
	"io"
	"math"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/gin-gonic/gin"
	"github.com/gin-gonic/gin/render"
	"github.com/jackc/pgx/v5"
	"github.com/labstack/echo/v4"
	echo5 "github.com/labstack/echo/v5"
	"github.com/stretchr/testify/assert"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
)

var (
	errDeclined = errors.New("declined") // error handlers render it as 402
	errOther    = errors.New("nothing renders this")
)

// ending is what a handler does after its INSERT.
type ending struct {
	std   func(http.ResponseWriter)
	gin   gin.HandlerFunc
	echo  func(echoCtx) error // for both versions
	echo4 echo.HandlerFunc
	echo5 echo5.HandlerFunc
	fiber func(fiberCtx) error
	huma  humaOperation
}

func writes(status int, body string) ending {
	return ending{
		std:   func(w http.ResponseWriter) { w.WriteHeader(status); _, _ = io.WriteString(w, body) },
		gin:   func(c *gin.Context) { c.String(status, "%s", body) },
		echo:  func(c echoCtx) error { return c.String(status, body) },
		fiber: func(c fiberCtx) error { return withStatus(c, status).SendString(body) },
		huma:  returns(&humaOutput[[]byte]{status, []byte(body)}, nil),
	}
}

func fails(err error) ending {
	return ending{
		gin:   func(c *gin.Context) { _ = c.Error(err) },
		echo:  func(echoCtx) error { return err },
		fiber: func(fiberCtx) error { return err },
	}
}

var paid = writes(201, "paid")

// testCase is a request that is sent twice, and gets the same status and body both times.
type testCase struct {
	ending
	commitFails, runnerRepeats, noKey bool

	status     int
	body       string // or the type of a problem, or the detail of one without a type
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

	"work is repeated":         {ending: ending{std: paid.std, echo: paid.echo, huma: paid.huma}, runnerRepeats: true, status: 201, body: "paid", runs: 2, rows: 1},
	"chain is repeated":        {ending: ending{gin: paid.gin, fiber: paid.fiber}, runnerRepeats: true, status: 503, body: idemhttp.TypeRolledBack, runs: 2},
	"failed chain is repeated": {ending: ending{gin: fails(errDeclined).gin, fiber: fails(errDeclined).fiber}, runnerRepeats: true, status: 503, body: idemhttp.TypeRolledBack, runs: 2},

	"Huma's error":  {ending: ending{huma: returns[[]byte](nil, huma.NewError(402, "declined"))}, status: 402, body: "declined", runs: 2},
	"unknown error": {ending: ending{huma: returns[[]byte](nil, errOther)}, status: 500, body: "unexpected error occurred", runs: 2},

	"only a status": {status: 204, runs: 1, rows: 1, ending: ending{
		std:   func(w http.ResponseWriter) { w.WriteHeader(http.StatusNoContent) },
		gin:   func(c *gin.Context) { c.Status(204) },
		echo:  func(c echoCtx) error { return c.NoContent(204) },
		fiber: func(c fiberCtx) error { return c.SendStatus(204) },
		huma:  returns(&humaOutput[[]byte]{Status: 204}, nil),
	}},
	"nothing": {status: 200, runs: 1, rows: 1, ending: ending{
		std:   func(http.ResponseWriter) {},
		gin:   func(*gin.Context) {},
		echo:  func(echoCtx) error { return nil },
		fiber: func(fiberCtx) error { return nil },
		huma:  returns[[]byte](nil, nil),
	}},
	"panic after 201": {status: 500, runs: 2, ending: ending{
		std:   func(w http.ResponseWriter) { paid.std(w); panic("bug") },
		gin:   func(c *gin.Context) { paid.gin(c); panic("bug") },
		echo:  func(c echoCtx) error { _ = paid.echo(c); panic("bug") },
		fiber: func(c fiberCtx) error { _ = paid.fiber(c); panic("bug") },
		huma:  returns(&humaOutput[func(huma.Context)]{Body: func(c huma.Context) { c.SetStatus(201); panic("bug") }}, nil),
	}},
	"error after 201": {status: 201, body: "paid", runs: 1, rows: 1, ending: ending{
		gin:   func(c *gin.Context) { paid.gin(c); _ = c.Error(errOther); c.Abort() },
		echo4: func(c echo.Context) error { _ = paid.echo(c); return errOther },
	}},
	"error after 201 goes to the error handler": {status: 500, runs: 2, ending: ending{
		fiber: func(c fiberCtx) error { _ = paid.fiber(c); return errOther },
	}},
	"error after 201 counts as half a response": {status: 500, body: idemhttp.TypeFailed, runs: 2, ending: ending{
		echo5: func(c *echo5.Context) error { _ = paid.echo(c); return errOther },
	}},
	"error with a status": {status: 402, body: "declined", runs: 2, ending: ending{
		gin:   func(c *gin.Context) { _ = c.AbortWithError(402, errDeclined) },
		echo4: func(c echo.Context) error { c.Error(errDeclined); return nil },
		echo5: func(c *echo5.Context) error { c.Echo().HTTPErrorHandler(c, errDeclined); return nil },
		fiber: func(c fiberCtx) error { withStatus(c, 402); return errDeclined },
	}},
	"body can't be rendered": {status: 500, runs: 2, ending: ending{
		gin:   func(c *gin.Context) { c.JSON(201, math.NaN()) },
		echo:  func(c echoCtx) error { return c.JSON(201, math.NaN()) },
		fiber: func(c fiberCtx) error { return withStatus(c, 201).JSON(math.NaN()) },
		huma:  returns(&humaOutput[float64]{201, math.NaN()}, nil),
	}},
	"rendering fails halfway": {status: 500, body: idemhttp.TypeFailed, runs: 2, ending: ending{
		gin:  func(c *gin.Context) { c.Render(201, render.HTML{Template: receipt, Data: 5}) },
		echo: func(c echoCtx) error { return c.JSONP(201, "show", math.NaN()) },
	}},
	"XML fails halfway": {status: 500, body: idemhttp.TypeFailed, runs: 2, ending: ending{
		gin:  func(c *gin.Context) { c.XML(201, halfXML) },
		echo: func(c echoCtx) error { return c.XML(201, halfXML) },
	}},
	"stream fails halfway": {status: 500, body: idemhttp.TypeFailed, runs: 2, ending: ending{
		gin:   func(c *gin.Context) { c.DataFromReader(201, -1, "text/plain", halfStream(), nil) },
		echo:  func(c echoCtx) error { return c.Stream(201, "text/plain", halfStream()) },
		fiber: func(c fiberCtx) error { return withStatus(c, 201).SendStream(halfStream()) },
	}},
	"half a refusal": {status: 402, body: "half", runs: 2, ending: ending{
		gin:   func(c *gin.Context) { c.DataFromReader(402, -1, "text/plain", halfStream(), nil) },
		echo:  func(c echoCtx) error { return c.Stream(402, "text/plain", halfStream()) },
		fiber: func(c fiberCtx) error { return withStatus(c, 402).SendStream(halfStream()) },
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
			s := &service{testCase: c, pool: pool}
			if router := newRouter(s, endpointFor(t, runner, name, idemhttp.Policy{})); router != nil {
				t.Run(name, func(t *testing.T) { s.check(t, router) })
			}
		}
	}
}

func (s *service) check(t *testing.T, router server) {
	s.t = t
	url, request := router.start(t), jsonPayment
	request.noKey = s.noKey
	for attempt := range 2 {
		assert.Equal(t, reply{s.status, s.body, attempt == 1 && s.rows == 1}, request.send(t, url))
	}
	s.checkRows(t)
	assert.EqualValues(t, s.runs, s.calls.Load(), "runs")
}

func (s *service) checkRows(t *testing.T) { assert.Equal(t, s.rows, paymentsOf(t, s.pool), "rows") }

// repeating rolls the work back and runs it again, like a Runner that retries deadlocks.
type repeating struct{ inTx idemstore.Runner }

func (r repeating) Run(ctx context.Context, c idemstore.Claim, keep time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	_, _ = r.inTx.Run(ctx, c, keep, func(ctx context.Context) ([]byte, error) {
		_, _ = work(ctx)
		return nil, errors.New("deadlock")
	})
	return r.inTx.Run(ctx, c, keep, work)
}
