package routers

import (
	"context"
	"io"
	"net/http"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humachi"
	"github.com/danielgtaylor/huma/v2/adapters/humaecho"
	"github.com/danielgtaylor/huma/v2/adapters/humafiber"
	"github.com/danielgtaylor/huma/v2/adapters/humagin"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"github.com/gin-gonic/gin"
	"github.com/go-chi/chi/v5"
	"github.com/labstack/echo/v4"
	echo5 "github.com/labstack/echo/v5"
	"github.com/stretchr/testify/assert"

	"github.com/idem-go/idem/adapters/idemhuma"
	"github.com/idem-go/idem/idemhttp"
)

// humaOperation registers the service's operation.
type humaOperation func(huma.API, *service)

type humaInput struct {
	Account string `path:"account"`
}

type humaOutput[Body any] struct {
	Status int
	Body   Body
}

func returns[Body any](output *humaOutput[Body], err error) humaOperation {
	return func(api huma.API, s *service) {
		huma.Post(api, "/accounts/{account}/payments", func(ctx context.Context, in *humaInput) (*humaOutput[Body], error) {
			assert.Equal(s.t, "a1", in.Account)
			s.pay(ctx)
			return output, err
		})
	}
}

func humaRouter(newAPI func(huma.Config) (huma.API, server)) routerFunc {
	return func(s *service, endpoint *idemhttp.Endpoint) server {
		if s.huma == nil {
			return nil
		}
		api, serve := newAPI(huma.DefaultConfig("payments", "1"))
		api.UseMiddleware(idemhuma.Middleware(endpoint))
		s.huma(api, s)
		return serve
	}
}

func humaOnServeMux(config huma.Config) (huma.API, server) {
	mux := http.NewServeMux()
	return humago.New(mux, config), onNetHTTP(recovery(mux))
}

func humaOnChi(config huma.Config) (huma.API, server) {
	router := chi.NewRouter()
	return humachi.New(router, config), onNetHTTP(recovery(router))
}

func humaOnGin(config huma.Config) (huma.API, server) {
	gin.SetMode(gin.TestMode)
	router := gin.New()
	router.Use(gin.RecoveryWithWriter(io.Discard))
	return humagin.New(router, config), onNetHTTP(router)
}

func humaOnEcho4(config huma.Config) (huma.API, server) {
	router := echo.New()
	return humaecho.NewV4(router, config), onNetHTTP(recovery(router))
}

func humaOnEcho5(config huma.Config) (huma.API, server) {
	router := echo5.New()
	return humaecho.New(router, config), onNetHTTP(recovery(router))
}

func humaOnFiber2(config huma.Config) (huma.API, server) {
	app, serve := fiber2App(renderAs500)
	return humafiber.NewV2(app, config), serve
}

func humaOnFiber3(config huma.Config) (huma.API, server) {
	app, serve := fiber3App(renderAs500)
	return humafiber.New(app, config), serve
}

// renderAs500 sends the status of failure that idemhuma leaves to the router after a panic.
func renderAs500(c fiberCtx, _ error) error {
	return withStatus(c, http.StatusInternalServerError).SendString("")
}
