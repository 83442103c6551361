package idemgin_test

import (
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"

	"github.com/gin-gonic/gin"

	"github.com/idem-go/idem/adapters/idemgin"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
)

// RegisterHandlers stands for the function that oapi-codegen generates.
func RegisterHandlers(router gin.IRouter, server gin.HandlerFunc) {
	router.POST("/login", server)
	router.POST("/payments", server)
}

// A generated server registers all routes at once, so a group chooses those that need a key.
func ExampleMiddleware_generatedServer() {
	gin.SetMode(gin.ReleaseMode)
	authenticate := func(c *gin.Context) {
		if c.FullPath() != "/login" {
			c.Set("user", "ann")
		}
	}
	runs := 0
	server := func(c *gin.Context) {
		runs++
		c.String(http.StatusOK, "run %d", runs)
	}
	endpoint, err := idemhttp.New(&idemstore.ClaimFirst{Store: idemstore.NewMemory()}, "api", idemhttp.Policy{
		Scope: func(r *http.Request) string { return idemgin.Context(r).GetString("user") },
	})
	if err != nil {
		log.Fatal(err)
	}
	router := gin.New()
	keyed := idemgin.Middleware(endpoint)
	api := router.Group("", authenticate, func(c *gin.Context) {
		if c.FullPath() != "/login" { // each route that needs no key
			keyed(c)
		}
	})
	RegisterHandlers(api, server)

	for _, path := range []string{"/login", "/payments", "/payments"} {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, path, nil)
		r.Header.Set("Idempotency-Key", "k1")
		router.ServeHTTP(w, r)
		fmt.Println(path, w.Code, w.Body)
	}
	// Output:
	// /login 200 run 1
	// /payments 200 run 2
	// /payments 200 run 2
}
