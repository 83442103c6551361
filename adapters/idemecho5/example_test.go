package idemecho5_test

import (
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"

	"github.com/labstack/echo/v5"
	"github.com/labstack/echo/v5/middleware"

	"github.com/idem-go/idem/adapters/idemecho5"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
)

func ExampleMiddleware() {
	runner, payments := &idemstore.ClaimFirst{Store: idemstore.NewMemory()}, 0
	authenticate := func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c *echo.Context) error {
			c.Set("user", "ann")
			return next(c)
		}
	}
	createPayment := func(c *echo.Context) error {
		payments++
		return c.String(http.StatusCreated, fmt.Sprint("payment ", payments))
	}

	endpoint, err := idemhttp.New(runner, "create-payment", idemhttp.Policy{
		Scope: func(r *http.Request) string {
			user, _ := idemecho5.Context(r).Get("user").(string)
			return user
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	router := echo.New()
	router.Pre(idemecho5.EnsureResponse)
	router.Use(middleware.Recover(), authenticate)
	router.POST("/payments", createPayment, idemecho5.Middleware(endpoint))

	for range 2 {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/payments", nil)
		r.Header.Set("Idempotency-Key", "k1")
		router.ServeHTTP(w, r)
		fmt.Println(w.Code, w.Body)
	}
	// Output:
	// 201 payment 1
	// 201 payment 1
}
