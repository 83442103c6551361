package idemfiber_test

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"

	"github.com/gofiber/fiber/v2"
	"github.com/gofiber/fiber/v2/middleware/recover"

	"github.com/idem-go/idem/adapters/idemfiber"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
)

// This is Fiber v2. In v3, write fiber.Ctx in place of *fiber.Ctx.
func ExampleMiddleware() {
	runner, payments := &idemstore.ClaimFirst{Store: idemstore.NewMemory()}, 0
	authenticate := func(c *fiber.Ctx) error {
		c.Locals("user", "ann")
		return c.Next()
	}
	createPayment := func(c *fiber.Ctx) error {
		payments++
		return c.Status(http.StatusCreated).SendString(fmt.Sprint("payment ", payments))
	}

	endpoint, err := idemhttp.New(runner, "create-payment", idemhttp.Policy{
		Scope: func(r *http.Request) string {
			user, _ := idemfiber.Context[*fiber.Ctx](r).Locals("user").(string)
			return user
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	app := fiber.New()
	app.Use(recover.New(), authenticate)
	app.Post("/payments", idemfiber.Middleware[*fiber.Ctx](endpoint), createPayment)

	for range 2 {
		r := httptest.NewRequest(http.MethodPost, "/payments", nil)
		r.Header.Set("Idempotency-Key", "k1")
		response, err := app.Test(r, -1)
		if err != nil {
			log.Fatal(err)
		}
		body, _ := io.ReadAll(response.Body)
		_ = response.Body.Close()
		fmt.Println(response.StatusCode, string(body))
	}
	// Output:
	// 201 payment 1
	// 201 payment 1
}
