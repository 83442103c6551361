// Package fiber compares idemfiber with Fiber's own idempotency middleware.
package fiber

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/idempotency"
	"github.com/stretchr/testify/require"
	"github.com/valyala/fasthttp"

	"github.com/idem-go/idem/adapters/idemfiber"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
)

// BenchmarkFiber calls the apps' handlers without a network. Both keep their keys in memory.
func BenchmarkFiber(b *testing.B) {
	b.Run("first", func(b *testing.B) { compare(b, func(n int) int { return n }) })
	b.Run("replay", func(b *testing.B) { compare(b, func(int) int { return 0 }) })
}

// compare has the two take turns, 100 requests each. Both have seen key 0 before.
func compare(b *testing.B, keyOf func(n int) int) {
	runner := &idemstore.ClaimFirst{Store: &idemstore.Memory{MaxBytes: 4 << 30}}
	endpoint, err := idemhttp.New(runner, "bench", idemhttp.Policy{
		Scope:  func(*http.Request) string { return "all" },
		Header: idempotency.ConfigDefault.KeyHeader,
	})
	require.NoError(b, err)
	sides := [2]*side{newSide(b, idempotency.New()), newSide(b, idemfiber.Middleware[fiber.Ctx](endpoint))}

	var took [2]time.Duration
	var keys [100]string
	n, rounds := 0, 0
	for b.Loop() {
		rounds++
		for i := range keys {
			n++
			keys[i] = uuid(keyOf(n))
		}
		for i := range 2 {
			s, began := (i+rounds)%2, time.Now()
			for _, key := range keys {
				sides[s].post(b, key)
			}
			took[s] += time.Since(began)
		}
	}
	require.NoError(b, runner.Close(b.Context()))
	for i, name := range []string{"own", "idem"} {
		require.Equal(b, 1+keyOf(n), sides[i].calls, "%s must run the handler once for each key", name)
		b.ReportMetric(float64(took[i])/float64(n), "ns/"+name)
	}
	b.ReportMetric(float64(took[1])/float64(took[0]), "ratio")
	b.ReportMetric(0, "ns/op")
}

func uuid(n int) string { return fmt.Sprintf("8e03978e-40d5-43e8-bc93-%012x", n) }

// side is an app, with a context that it reuses as a connection does.
type side struct {
	handler fasthttp.RequestHandler
	ctx     fasthttp.RequestCtx
	calls   int
}

func newSide(b *testing.B, middleware fiber.Handler) *side {
	s := new(side)
	s.handler = newApp(middleware, func() { s.calls++ }).Handler()
	s.ctx.Init(new(fasthttp.Request), nil, nil)
	setPayment(&s.ctx.Request, "")
	s.post(b, uuid(0))
	return s
}

func newApp(middleware fiber.Handler, pay func()) *fiber.App {
	app := fiber.New()
	app.Post("/payments", middleware, func(c fiber.Ctx) error {
		pay()
		return c.Status(http.StatusCreated).SendString(`{"id":1,"account":"a1","cents":500}`)
	})
	return app
}

func setPayment(r *fasthttp.Request, origin string) {
	r.Header.SetMethod(http.MethodPost)
	r.Header.SetContentType(fiber.MIMEApplicationJSON)
	r.SetRequestURI(origin + "/payments")
	r.SetBodyString(`{"account":"a1","cents":500}`)
}

func (s *side) post(b *testing.B, key string) {
	s.ctx.ResetUserValues()
	s.ctx.Response.Reset()
	s.ctx.Request.Header.Set(idempotency.ConfigDefault.KeyHeader, key)
	s.handler(&s.ctx)
	if s.ctx.Response.StatusCode() != http.StatusCreated {
		b.Fatalf("the response is not 201:\n%s", &s.ctx.Response)
	}
}
