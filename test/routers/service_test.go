package routers

import (
	"context"
	"errors"
	"io"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/gin-gonic/gin"
	"github.com/go-chi/chi/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib" // for testkit
	"github.com/labstack/echo/v4"
	"github.com/labstack/echo/v4/middleware"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemecho"
	"github.com/idem-go/idem/adapters/idemgin"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/internal/testkit"
)

func openDatabase(t *testing.T) (*pgxpool.Pool, *pgstore.Store) {
	schema, dsn := testkit.PostgresSchema(t)
	pool, err := pgxpool.New(t.Context(), dsn)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	_, err = pool.Exec(t.Context(), "CREATE TABLE payments (test text, receipt int UNIQUE INITIALLY DEFERRED); INSERT INTO payments VALUES ('', 1)")
	require.NoError(t, err)
	store := pgstore.New(pool, pgstore.WithSchema(schema))
	require.NoError(t, store.Migrate(t.Context()))
	return pool, store
}

// service inserts a payment, and then ends as its test case says.
type service struct {
	testCase
	t     *testing.T
	pool  *pgxpool.Pool
	calls atomic.Int64
}

func (s *service) pay(ctx context.Context) {
	s.calls.Add(1)
	_, err := pgstore.DB(ctx, s.pool).Exec(ctx, "INSERT INTO payments VALUES ($1, CASE WHEN $2 THEN 1 END)", s.t.Name(), s.commitFails)
	assert.NoError(s.t, err)
}

func (s *service) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.pay(r.Context())
	s.std(w)
}

func recovery(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			if recover() != nil {
				w.WriteHeader(http.StatusInternalServerError)
			}
		}()
		next.ServeHTTP(w, r)
	})
}

// routers return nil for a case that they can't express.
var routers = map[string]func(*service, *idemhttp.Endpoint) http.Handler{
	"ServeMux": func(s *service, endpoint *idemhttp.Endpoint) http.Handler {
		if s.std == nil {
			return nil
		}
		mux := http.NewServeMux()
		mux.Handle("POST /payments", endpoint.Handler(s))
		return recovery(mux)
	},
	"chi": func(s *service, endpoint *idemhttp.Endpoint) http.Handler {
		if s.std == nil {
			return nil
		}
		router := chi.NewRouter()
		router.Use(recovery)
		router.With(endpoint.Handler).Post("/payments", s.ServeHTTP)
		return router
	},
	"gin": func(s *service, endpoint *idemhttp.Endpoint) http.Handler {
		return ginRouter(s, endpoint, func(c *gin.Context) context.Context { return c.Request.Context() })
	},
	"gin, c as context": func(s *service, endpoint *idemhttp.Endpoint) http.Handler {
		return ginRouter(s, endpoint, func(c *gin.Context) context.Context { return c })
	},
	"echo": func(s *service, endpoint *idemhttp.Endpoint) http.Handler {
		if s.echo == nil {
			return nil
		}
		router := echo.New()
		router.Logger.SetOutput(io.Discard)
		router.HTTPErrorHandler = func(err error, c echo.Context) {
			if errors.Is(err, errDeclined) {
				_ = c.String(http.StatusPaymentRequired, "declined")
			}
		}
		router.Pre(idemecho.EnsureResponse)
		router.Use(middleware.Recover())
		router.POST("/payments", func(c echo.Context) error {
			s.pay(c.Request().Context())
			return s.echo(c)
		}, idemecho.Middleware(endpoint))
		return router
	},
}

func ginRouter(s *service, endpoint *idemhttp.Endpoint, contextOf func(*gin.Context) context.Context) http.Handler {
	if s.gin == nil {
		return nil
	}
	gin.SetMode(gin.TestMode)
	router := gin.New()
	router.Use(gin.RecoveryWithWriter(io.Discard), func(c *gin.Context) {
		c.Next()
		if len(c.Errors) > 0 && errors.Is(c.Errors.Last(), errDeclined) {
			c.String(http.StatusPaymentRequired, "declined")
		}
	})
	router.POST("/payments", idemgin.Middleware(endpoint), func(c *gin.Context) {
		s.pay(contextOf(c))
		s.gin(c)
	})
	return router
}
