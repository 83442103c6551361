package routers

import (
	"context"
	"fmt"
	"net/http"
	"testing"

	fiber2 "github.com/gofiber/fiber/v2"
	"github.com/gofiber/fiber/v3"
	"github.com/labstack/echo/v4"
	echo5 "github.com/labstack/echo/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

func TestASuccessThatIsReturnedAsAnErrorRollsBackWithOneWarning(t *testing.T) {
	for status, warnings := range map[int]int{201: 1, 303: 1, 402: 0} {
		for router, returned := range map[string]error{
			"Fiber v2, UserContext": fiber2.NewError(status),
			"Fiber v3, Context":     fmt.Errorf("wrapped: %w", fiber.NewError(status)),
			"echo v4":               echo.NewHTTPError(status),
			"echo v5":               echo5.NewHTTPError(status, "paid"),
		} {
			t.Run(fmt.Sprint(router, "/", status), func(t *testing.T) {
				var log testkit.Log
				endpoint, err := idemhttp.New(idemtest.NewDB(), "pay", idemhttp.Policy{Scope: func(*http.Request) string { return "ann" }, Logger: log.Logger()})
				require.NoError(t, err)
				s := &service{t: t, testCase: testCase{ending: fails(returned)}, work: func(context.Context) error { return nil }}
				url := routers[router](s, endpoint).start(t)
				jsonPayment.send(t, url)
				jsonPayment.send(t, url)
				assert.EqualValues(t, 2, s.calls.Load())
				assert.Len(t, log.Lines("WARN", "a success as an error", fmt.Sprint("status=", status)), warnings)
			})
		}
	}
}
