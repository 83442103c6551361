package idemhttp_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

// service is an endpoint in front of a handler, with what can be seen of it.
type service struct {
	t        testing.TB
	store    idemstore.Store
	runner   idemstore.Runner // default: ClaimFirst on store
	policy   idemhttp.Policy
	endpoint *idemhttp.Endpoint

	handler http.Handler
	runs    atomic.Int64
	logs    testkit.Log

	mu     sync.Mutex
	events []idem.Event
}

// serve returns a service whose handler is h, or created if h is nil.
func serve(t testing.TB, h http.HandlerFunc, changes ...func(*service)) *service {
	s := &service{t: t, store: idemstore.NewMemory()}
	s.policy = idemhttp.Policy{
		Scope:   func(r *http.Request) string { return r.Header.Get("User") },
		Observe: s.observe,
		Logger:  s.logs.Logger(),
	}
	for _, change := range changes {
		change(s)
	}
	if s.runner == nil {
		runner := &idemstore.ClaimFirst{Store: s.store, Logger: s.policy.Logger}
		t.Cleanup(func() { assert.NoError(t, runner.Close(context.Background())) })
		s.runner = runner
	}
	if h == nil {
		h = s.created
	}
	var err error
	s.endpoint, err = idemhttp.New(s.runner, "things", s.policy)
	require.NoError(t, err)
	s.handler = s.endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.runs.Add(1)
		h(w, r)
	}))
	return s
}

// created answers 201 with the number of the run.
func (s *service) created(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Location", "/things/1")
	w.WriteHeader(http.StatusCreated)
	_, _ = fmt.Fprintf(w, "run %d", s.runs.Load())
}

func (s *service) observe(_ context.Context, e idem.Event) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.events = append(s.events, e)
}

// seen returns the results and reasons of all events.
func (s *service) seen() (seen []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.events {
		seen = append(seen, strings.TrimSpace(e.Result.String()+" "+e.Reason))
	}
	return seen
}

type option func(*http.Request)

func method(m string) option { return func(r *http.Request) { r.Method = m } }
func header(name string, values ...string) option {
	return func(r *http.Request) { r.Header[name] = values }
}
func key(values ...string) option { return header("Idempotency-Key", values...) }
func user(name string) option     { return header("User", name) }
func body(text string) option {
	return func(r *http.Request) {
		r.Body, r.ContentLength = io.NopCloser(strings.NewReader(text)), int64(len(text))
	}
}

// hangUp makes the client hang up after d.
func hangUp(d time.Duration) option {
	return func(r *http.Request) {
		ctx, cancel := context.WithCancel(r.Context())
		time.AfterFunc(d, cancel)
		*r = *r.WithContext(ctx)
	}
}

// request returns a request with a user, a key and a body, unless options change that.
func request(target string, options ...option) *http.Request {
	r := httptest.NewRequest(http.MethodPost, target, strings.NewReader(`{"n":1}`))
	r.Header.Set("User", "ann")
	r.Header.Set("Idempotency-Key", "k1")
	for _, option := range options {
		option(r)
	}
	return r
}

// post sends a request to the service.
func (s *service) post(options ...option) answer {
	return send(s.handler, request("/things", options...))
}

func send(h http.Handler, r *http.Request) answer {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	a := answer{w.Code, w.Body.String(), w.Header().Get("Idempotent-Replayed") == "true"}
	var p idemhttp.Problem
	if w.Header().Get("Content-Type") == "application/problem+json" && json.Unmarshal(w.Body.Bytes(), &p) == nil {
		_, a.body, _ = strings.Cut(p.Type, "#")
	}
	return a
}

// answer is what a client got. The body of a problem is its reason.
type answer struct {
	status   int
	body     string
	replayed bool
}

func ran(status int, body string) answer    { return answer{status, body, false} }
func replay(status int, body string) answer { return answer{status, body, true} }
func refused(status int, why string) answer { return answer{status, why, false} }
func (s *service) assertRuns(want int64) {
	s.t.Helper()
	assert.Equal(s.t, want, s.runs.Load(), "runs")
}

// runnerFunc is a Runner that claims nothing.
type runnerFunc func(work func() ([]byte, error)) (*idemstore.Record, error)

func (f runnerFunc) Run(ctx context.Context, _ idemstore.Claim, _ time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	return f(func() ([]byte, error) { return work(ctx) })
}

type cancelKey struct{}

// cancellable lets the endpoint end the context of its request.
func cancellable(r *http.Request) {
	ctx, cancel := context.WithCancel(r.Context())
	*r = *r.WithContext(context.WithValue(ctx, cancelKey{}, func() { cancel() }))
}

// transactional gives the service a Runner that the endpoint takes for one that rolls back.
func transactional(s *service) { s.runner = txRunner{&idemstore.ClaimFirst{Store: s.store}} }

type txRunner struct{ claims idemstore.Runner }

func (r txRunner) Run(ctx context.Context, c idemstore.Claim, keep time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	return r.claims.Run(ctx, c, keep, func(context.Context) ([]byte, error) { return work(ctx) })
}
