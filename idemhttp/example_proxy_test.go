package idemhttp_test

import (
	"context"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
)

// newGateway sends each request to the service at most once.
func newGateway(store idemstore.Store, service *url.URL, dialer *net.Dialer, scope func(*http.Request) string) (http.Handler, error) {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.ResponseHeaderTimeout = time.Minute
	// Nothing has been sent before there is a connection, so it is safe to wait for a restart.
	transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		for {
			if conn, err := dialer.DialContext(ctx, network, address); err == nil || ctx.Err() != nil {
				return conn, err
			}
			time.Sleep(250 * time.Millisecond)
		}
	}
	proxy := &httputil.ReverseProxy{Transport: transport, Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(service)
		// With either header, http.Transport repeats a request whose connection breaks.
		r.Out.Header.Del("Idempotency-Key")
		r.Out.Header.Del("X-Idempotency-Key")
		// Store a response that every client can read.
		r.Out.Header.Del("Accept-Encoding")
	}}
	endpoint, err := idemhttp.New(&idemstore.ClaimFirst{Store: store, KeepFailed: true}, "gateway", idemhttp.Policy{Scope: scope})
	if err != nil {
		return nil, err
	}
	return endpoint.Handler(proxy), nil
}

// The service behind the proxy captures a payment, and then its connection breaks.
func Example_reverseProxy() {
	var captures atomic.Int64
	service := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/capture" && captures.Add(1) == 1 {
			panic(http.ErrAbortHandler)
		}
	}))
	defer service.Close()
	target, _ := url.Parse(service.URL)
	gateway, err := newGateway(idemstore.NewMemory(), target, new(net.Dialer), func(*http.Request) string { return "ann" })
	if err != nil {
		log.Fatal(err)
	}

	for _, path := range []string{"/authorize", "/capture", "/capture"} {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, path, nil)
		r.Header.Set("Idempotency-Key", path)
		r.Header.Set("X-Idempotency-Key", path)
		gateway.ServeHTTP(w, r)
		fmt.Println(path, w.Code)
	}
	fmt.Println("captures:", captures.Load())
	// Output:
	// /authorize 200
	// /capture 502
	// /capture 502
	// captures: 1
}
