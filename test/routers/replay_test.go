package routers

import (
	"fmt"
	"strings"
	"testing"

	adaptor2 "github.com/gofiber/fiber/v2/middleware/adaptor"
	adaptor3 "github.com/gofiber/fiber/v3/middleware/adaptor"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemhttp"
)

// formPayment has a file and fields that aren't in the order of their names, one of them twice.
var formPayment = func() paymentRequest {
	var body strings.Builder
	for _, field := range [][2]string{{"to", "bob"}, {"tag", "rent"}, {"cents", "500"}, {"tag", "may"}, {"note", "thanks"}} {
		fmt.Fprintf(&body, "--edge\r\nContent-Disposition: form-data; name=%q\r\n\r\n%s\r\n", field[0], field[1])
	}
	body.WriteString("--edge\r\nContent-Disposition: form-data; name=\"bill\"; filename=\"bill.txt\"\r\nContent-Type: text/plain\r\n\r\ndue\r\n--edge--\r\n")
	return paymentRequest{contentType: "multipart/form-data; boundary=edge", body: body.String()}
}()

// withoutModule are the ways in which a service may have stored keys before it used a framework's module.
var withoutModule = map[string]routerFunc{
	"ServeMux": routers["ServeMux"],
	"adaptor v2": func(s *service, endpoint *idemhttp.Endpoint) server {
		app, serve := fiber2App(renderFiberError)
		app.Post(paymentsPath, adaptor2.HTTPHandler(endpoint.Handler(s)))
		return serve
	},
	"adaptor v3": func(s *service, endpoint *idemhttp.Endpoint) server {
		app, serve := fiber3App(renderFiberError)
		app.Post(paymentsPath, adaptor3.HTTPHandler(endpoint.Handler(s)))
		return serve
	},
}

func TestKeysReplayWithAndWithoutAModule(t *testing.T) {
	pool, store := openDatabase(t)
	check := func(name string, stores, replays routerFunc) {
		for kind, request := range map[string]paymentRequest{"JSON": jsonPayment, "form": formPayment} {
			t.Run(name+"/"+kind, func(t *testing.T) {
				s := &service{testCase: cases["created"], t: t, pool: pool}
				endpoint := endpointFor(t, store.InTx(pgx.TxOptions{}), t.Name(), idemhttp.Policy{IgnoreFieldOrder: kind == "form"})
				assert.Equal(t, paidNow, request.send(t, stores(s, endpoint).start(t)))
				url := replays(s, endpoint).start(t)
				assert.Equal(t, paidBefore, request.send(t, url))
				request.body = strings.Replace(request.body, "500", "900", 1)
				assert.Equal(t, reply{422, idemhttp.TypeKeyReused, false}, request.send(t, url), "the requests are compared")
				s.checkRows(t)
			})
		}
	}
	for name, plain := range withoutModule {
		for _, framework := range frameworks {
			check(name+" to "+framework, plain, routers[framework])
			check(framework+" to "+name, routers[framework], plain)
		}
	}
}

// fasthttp shuffles the fields of a form. idemfiber sorts them, but Huma needs IgnoreFieldOrder.
func TestIdenticalFormsReplayOnFiber(t *testing.T) {
	pool, store := openDatabase(t)
	for name, ignoreOrder := range map[string]bool{
		"Fiber v2, UserContext": false, "Fiber v3, Context": false, "Huma on Fiber v2": true, "Huma on Fiber v3": true,
	} {
		t.Run(name, func(t *testing.T) {
			s := &service{testCase: cases["created"], t: t, pool: pool}
			url := routers[name](s, endpointFor(t, store.InTx(pgx.TxOptions{}), name, idemhttp.Policy{IgnoreFieldOrder: ignoreOrder})).start(t)
			require.Equal(t, paidNow, formPayment.send(t, url))
			got := map[reply]int{}
			for range 100 {
				got[formPayment.send(t, url)]++
			}
			assert.Equal(t, map[reply]int{paidBefore: 100}, got)
			s.checkRows(t)
		})
	}
}
