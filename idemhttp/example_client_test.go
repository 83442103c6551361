package idemhttp_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
)

type Response struct {
	Status int
	Header http.Header
	Body   []byte
}

// Post repeats a request until its response is final, or ctx ends.
//
// Only the API's own refusal of the payment, such as a declined card, means that nothing was paid. After an
// error or any other failing status, keep the key for the next try. For example, a gateway can answer a retry
// with 404 or 401 after an earlier attempt has paid, and Post returns that response with a nil error.
func Post(ctx context.Context, client *http.Client, url, key string, body []byte) (Response, error) {
	for backoff := 100 * time.Millisecond; ; backoff = min(2*backoff, 5*time.Second) {
		resp, err := postOnce(ctx, client, url, key, body)
		if err == nil && !shouldRetry(resp) {
			return resp, nil
		}
		seconds, _ := strconv.Atoi(resp.Header.Get("Retry-After"))
		select {
		case <-time.After(max(time.Duration(seconds)*time.Second, backoff) + rand.N(backoff/2)):
		case <-ctx.Done():
			return resp, fmt.Errorf("the outcome of %s is unknown: %w", key, errors.Join(ctx.Err(), err))
		}
	}
}

func shouldRetry(resp Response) bool {
	switch {
	case resp.Header.Get("Idempotent-Replayed") == "true":
		return false
	case resp.Status == http.StatusConflict, resp.Status == http.StatusBadRequest:
		var problem idemhttp.Problem
		if json.Unmarshal(resp.Body, &problem) != nil {
			return false
		}
		// A body can stall on its way, although an earlier attempt has paid.
		return problem.Type == idemhttp.TypeInProgress || problem.Type == idemhttp.TypeBodyUnreadable
	}
	return resp.Status >= 500 || resp.Status == http.StatusTooManyRequests
}

func postOnce(ctx context.Context, client *http.Client, url, key string, body []byte) (Response, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return Response{}, err
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Idempotency-Key", key)
	resp, err := client.Do(r)
	if err != nil {
		return Response{}, err
	}
	defer resp.Body.Close()
	content, err := io.ReadAll(resp.Body)
	return Response{resp.StatusCode, resp.Header, content}, err
}

// The payment is made, its response is lost, and the first retry meets a failing gateway.
func Example_retryingClient() {
	runner := &idemstore.ClaimFirst{Store: idemstore.NewMemory()}
	endpoint, err := idemhttp.New(runner, "create-payment", idemhttp.Policy{Scope: func(*http.Request) string { return "ann" }})
	if err != nil {
		log.Fatal(err)
	}
	var payments, attempts atomic.Int64
	create := endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = fmt.Fprint(w, "payment ", payments.Add(1))
	}))
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch attempts.Add(1) {
		case 1:
			create.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		case 2:
			w.WriteHeader(http.StatusBadGateway)
		default:
			create.ServeHTTP(w, r)
		}
	}))
	defer srv.Close()

	resp, err := Post(context.Background(), srv.Client(), srv.URL, "k1", []byte(`{"cents":500}`))
	fmt.Println(resp.Status, string(resp.Body), err, "attempts:", attempts.Load())
	// Output: 200 payment 1 <nil> attempts: 3
}
