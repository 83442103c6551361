package mongodb

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/gin-gonic/gin"
	fiber2 "github.com/gofiber/fiber/v2"
	"github.com/gofiber/fiber/v3"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/mongo"

	"github.com/idem-go/idem/adapters/idemfiber"
	"github.com/idem-go/idem/adapters/idemgin"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore/mongostore"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/test/internal/mongodb"
)

// shop has an endpoint whose handler pays, and then answers with a status that the test chooses.
type shop struct {
	t        *testing.T
	db       *mongo.Database
	endpoint *idemhttp.Endpoint
	log      testkit.Log
	serve    func(*http.Request) (*http.Response, error)
	status   int
}

func newShop(t *testing.T) *shop {
	s := &shop{t: t, db: mongodb.Database(t)}
	store := mongostore.New(s.db, mongostore.WithLogger(s.log.Logger()))
	require.NoError(t, store.Migrate(t.Context()))
	var err error
	s.endpoint, err = idemhttp.New(store.InTx(), "pay", idemhttp.Policy{Scope: func(*http.Request) string { return "ann" }})
	require.NoError(t, err)
	return s
}

func (s *shop) pay(ctx context.Context) (status int) {
	assert.NoError(s.t, pay(ctx, s.db))
	return s.status
}

// post sends the same key each time. It returns the response's status, and the numbers of claims and payments.
func (s *shop) post(handlerStatus int) []int {
	s.status = handlerStatus
	r := httptest.NewRequest(http.MethodPost, "/", nil)
	r.Header.Set("Idempotency-Key", "key-1")
	resp, err := s.serve(r)
	require.NoError(s.t, err)
	defer resp.Body.Close()
	return []int{resp.StatusCode, count(s.t, s.db, "idem_claims"), count(s.t, s.db, "payments")}
}

func (s *shop) requireOneTransaction() {
	require.Equal(s.t, []int{402, 0, 0}, s.post(402), "a failure")
	require.Equal(s.t, []int{201, 1, 1}, s.post(201), "its retry")
	require.Equal(s.t, []int{201, 1, 1}, s.post(202), "a duplicate")
	require.Empty(s.t, s.log.String())
}

func (s *shop) onGin(fallback bool, outer ...gin.HandlerFunc) *shop {
	gin.SetMode(gin.TestMode)
	router := gin.New()
	router.ContextWithFallback = fallback
	router.Use(outer...).POST("/", idemgin.Middleware(s.endpoint), func(c *gin.Context) { c.Status(s.pay(c)) })
	s.serve = func(r *http.Request) (*http.Response, error) {
		w := httptest.NewRecorder()
		router.ServeHTTP(w, r)
		return w.Result(), nil
	}
	return s
}

func TestGinIsRefusedWithoutContextWithFallback(t *testing.T) {
	var log testkit.Log
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(log.Logger())
	var errs []string
	s := newShop(t).onGin(false, func(c *gin.Context) {
		c.Next()
		errs = c.Errors.Errors()
	})
	for range 2 {
		require.Equal(t, []int{500, 0, 0}, s.post(201))
		require.Len(t, errs, 1)
		require.Contains(t, errs[0], "ContextWithFallback")
	}
	require.Len(t, log.Lines("ERROR", "ContextWithFallback"), 1)
}

func TestGinsContextHasTheTransactionWithContextWithFallback(t *testing.T) {
	newShop(t).onGin(true).requireOneTransaction()
}

func (s *shop) onFiber2(contextOf func(*fiber2.Ctx) context.Context) *shop {
	app := fiber2.New()
	app.Post("/", idemfiber.Middleware[*fiber2.Ctx](s.endpoint), func(c *fiber2.Ctx) error { return c.SendStatus(s.pay(contextOf(c))) })
	s.serve = func(r *http.Request) (*http.Response, error) { return app.Test(r, -1) }
	return s
}

func (s *shop) onFiber3(contextOf func(fiber.Ctx) context.Context) *shop {
	app := fiber.New()
	app.Post("/", idemfiber.Middleware[fiber.Ctx](s.endpoint), func(c fiber.Ctx) error { return c.SendStatus(s.pay(contextOf(c))) })
	s.serve = func(r *http.Request) (*http.Response, error) { return app.Test(r, fiber.TestConfig{}) }
	return s
}

func TestFibersUserContextHasTheTransaction(t *testing.T) {
	t.Run("v2", func(t *testing.T) { newShop(t).onFiber2((*fiber2.Ctx).UserContext).requireOneTransaction() })
	t.Run("v3", func(t *testing.T) { newShop(t).onFiber3(fiber.Ctx.Context).requireOneTransaction() })
}

func TestFibersOtherContextCommitsAloneWithAWarning(t *testing.T) {
	for hint, s := range map[string]*shop{
		"c.UserContext() under Fiber v2": newShop(t).onFiber2(func(c *fiber2.Ctx) context.Context { return c.Context() }),
		"c.Context() under Fiber v3":     newShop(t).onFiber3(func(c fiber.Ctx) context.Context { return c }),
	} {
		require.Equal(t, []int{402, 0, 1}, s.post(402), hint)
		require.Equal(t, []int{201, 1, 2}, s.post(201), hint)
		require.Len(t, s.log.Lines("WARN", "without using its transaction", hint), 1)
	}
}
