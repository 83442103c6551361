package idemhuma_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"log/slog"
	"math"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"github.com/danielgtaylor/huma/v2/sse"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/adapters/idemhuma"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemtest"
)

// These tests run on ServeMux. Huma's other routers are tested on PostgreSQL, in test/routers.

type (
	order struct {
		Key     string `header:"Idempotency-Key" required:"true"`
		Account string `path:"account"`
		Body    struct {
			Cents int `json:"cents" minimum:"1"`
		}
	}
	receipt struct {
		Cookie string `header:"Set-Cookie"`
		Vary   string `header:"Vary"`
		Cache  string `header:"Cache-Control"`
		Body   struct {
			Account string  `json:"account"`
			Fee     float64 `json:"fee"`
		}
	}
)

type service struct {
	huma.API
	mux      *http.ServeMux
	once     func(huma.Context, func(huma.Context))
	payments int // those that are committed
	then     func(*receipt)
}

func newService(t *testing.T) *service {
	endpoint, err := idemhttp.New(idemtest.NewDB(), "pay", idemhttp.Policy{
		Scope: func(*http.Request) string { return "ann" }, Logger: slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	mux := http.NewServeMux()
	return &service{API: humago.New(mux, huma.DefaultConfig("Payments", "1")), mux: mux, once: idemhuma.Middleware(endpoint), then: func(*receipt) {}}
}

func (s *service) register(api huma.API, op huma.Operation) {
	op.Method, op.Path = http.MethodPost, "/{account}"
	huma.Register(api, op, func(ctx context.Context, o *order) (*receipt, error) {
		idemtest.AfterCommit(ctx, func(context.Context) { s.payments++ })
		r := &receipt{Cookie: "inner=1", Vary: "Inner", Cache: "inner"}
		r.Body.Account = o.Account
		s.then(r)
		return r, nil
	})
}

// use registers the operation behind middleware.
func (s *service) use(middleware ...func(huma.Context, func(huma.Context))) *service {
	s.UseMiddleware(middleware...)
	s.register(s, huma.Operation{})
	return s
}

const valid = `{"cents":500}`

func newRequest(body string) *http.Request {
	r := httptest.NewRequest(http.MethodPost, "/a1", strings.NewReader(body))
	r.Header.Set("Idempotency-Key", "k1")
	return r
}

func (s *service) send(r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	s.mux.ServeHTTP(w, r)
	return w
}

func TestMisuse(t *testing.T) {
	assert.PanicsWithValue(t, "idemhuma: the endpoint is nil", func() { idemhuma.Middleware(nil) })
}

func TestAFailedValidationRollsBack(t *testing.T) {
	s := newService(t)
	s.use(s.once)
	assert.Contains(t, s.send(newRequest(`{"cents":0}`)).Body.String(), "validation failed")
	for range 2 {
		assert.Contains(t, s.send(newRequest(valid)).Body.String(), `"account":"a1"`)
	}
	assert.Equal(t, 1, s.payments)
	assert.Equal(t, "Idempotency-Key", s.OpenAPI().Paths["/{account}"].Post.Parameters[0].Name)
}

func TestAReplayNeedsAuthentication(t *testing.T) {
	s, authenticated := newService(t), true
	s.use(func(ctx huma.Context, next func(huma.Context)) {
		if !authenticated {
			ctx.SetStatus(http.StatusUnauthorized)
			return
		}
		next(ctx)
		assert.Equal(t, 200, ctx.Status())
	}, s.once)
	assert.Equal(t, 200, s.send(newRequest(valid)).Code)
	authenticated = false
	assert.Equal(t, 401, s.send(newRequest(valid)).Code)
}

func TestListsOfHeadersAreAppendedTo(t *testing.T) {
	s := newService(t)
	s.use(func(ctx huma.Context, next func(huma.Context)) {
		for _, name := range []string{"Set-Cookie", "Vary", "Link", "Cache-Control"} {
			ctx.SetHeader(name, "outer")
		}
		next(ctx)
	}, s.once)
	for _, cookies := range [][]string{{"outer", "inner=1"}, {"outer"}} {
		got := s.send(newRequest(valid)).Header()
		assert.Equal(t, cookies, got["Set-Cookie"])
		assert.Equal(t, []string{"outer", "Inner"}, got["Vary"])
		assert.Len(t, got["Link"], 2)
		assert.Equal(t, []string{"inner"}, got["Cache-Control"])
	}
}

func TestOnlySafeMethodsReachTheRoutersWriter(t *testing.T) {
	s := newService(t)
	s.use(s.once, func(ctx huma.Context, _ func(huma.Context)) {
		_, w := humago.Unwrap(huma.WithValue(ctx, userKey{}, "ann"))
		w.WriteHeader(http.StatusTeapot)
	})
	huma.Get(s, "/a1", func(context.Context, *struct{}) (*struct{}, error) { return nil, nil })
	assert.Equal(t, http.StatusTeapot, s.send(httptest.NewRequest(http.MethodGet, "/a1", nil)).Code)
	assert.PanicsWithValue(t, "not a humago context", func() { s.send(newRequest(valid)) })
}

// Huma panics, unless the client has gone.
func TestAResponseThatCannotBeEncodedRollsBack(t *testing.T) {
	s := newService(t)
	s.use(s.once).then = func(r *receipt) { r.Body.Fee = math.NaN() }
	assert.Panics(t, func() { s.send(newRequest(valid)) })

	ctx, hangUp := context.WithCancel(t.Context())
	s.then = func(r *receipt) { r.Body.Fee = math.NaN(); hangUp() }
	assert.Equal(t, 500, s.send(newRequest(valid).WithContext(ctx)).Code)
	assert.Zero(t, s.payments)
}

func TestAResponseThatIsTooLargeFailsWithoutAPanic(t *testing.T) {
	s := newService(t)
	s.use(s.once).then = func(r *receipt) { r.Body.Account = strings.Repeat("x", 2<<20) }
	assert.Contains(t, s.send(newRequest(valid)).Body.String(), idemhttp.TypeFailed)
	assert.Zero(t, s.payments)
}

func TestAShortBodyMayHaveBeenDecompressed(t *testing.T) {
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, err := io.WriteString(w, valid)
	require.NoError(t, errors.Join(err, w.Close()))
	r := newRequest("")
	r.Header.Set("Content-Length", strconv.Itoa(compressed.Len()))
	r.Body, err = gzip.NewReader(&compressed)
	require.NoError(t, err)
	s := newService(t)
	assert.Equal(t, 200, s.use(s.once).send(r).Code)
}

func TestABodyThatMiddlewareHasReadIsRefused(t *testing.T) {
	s := newService(t)
	s.use(func(ctx huma.Context, next func(huma.Context)) {
		_, _ = io.ReadAll(ctx.BodyReader())
		next(ctx)
	}, s.once)
	r := newRequest(valid)
	r.Header.Set("Content-Length", "13")
	assert.Contains(t, s.send(r).Body.String(), idemhttp.TypeBodyConsumed)
}

func TestASlowBodyEndsAtTheOperationsTimeout(t *testing.T) {
	s := newService(t)
	s.register(s, huma.Operation{BodyReadTimeout: time.Millisecond, Middlewares: huma.Middlewares{s.once}})
	server := httptest.NewServer(s.mux)
	defer server.Close()
	body, never := io.Pipe()
	defer never.Close()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, server.URL+"/a1", body)
	require.NoError(t, err)
	r.Header.Set("Idempotency-Key", "k1")
	resp, err := server.Client().Do(r)
	require.NoError(t, err)
	defer resp.Body.Close()
	assert.Equal(t, 400, resp.StatusCode)
}

// deadlines records whether each read deadline was set or lifted.
type deadlines struct {
	http.ResponseWriter
	set []bool
}

func (d *deadlines) SetReadDeadline(t time.Time) error {
	d.set = append(d.set, !t.IsZero())
	return nil
}

func TestTheDeadlineIsLiftedForTheWork(t *testing.T) {
	for timeout, want := range map[time.Duration][]bool{time.Hour: {true, false}, -1: {false}} {
		s, w := newService(t), &deadlines{ResponseWriter: httptest.NewRecorder()}
		s.register(s, huma.Operation{BodyReadTimeout: timeout, Middlewares: huma.Middlewares{s.once}})
		s.mux.ServeHTTP(w, newRequest(valid))
		assert.Equal(t, want, w.set)
	}
}

func TestAGroupNeedsUseMiddleware(t *testing.T) {
	for payments, add := range map[int]func(*service, *huma.Group){
		1: func(s *service, g *huma.Group) { g.UseMiddleware(s.once) },
		2: func(s *service, g *huma.Group) {
			g.UseSimpleModifier(func(op *huma.Operation) { op.Middlewares = append(op.Middlewares, s.once) })
		},
	} {
		s := newService(t)
		group := huma.NewGroup(s, "/v1")
		add(s, group)
		s.register(group, huma.Operation{})
		for range 2 {
			r := newRequest(valid)
			r.URL.Path = "/v1/a1"
			s.send(r)
		}
		assert.Equal(t, payments, s.payments)
	}
}

func TestAStreamOfEventsCommitsWhole(t *testing.T) {
	s := newService(t)
	s.UseMiddleware(s.once)
	op := huma.Operation{Method: http.MethodPost, Path: "/{account}"}
	sse.Register(s, op, map[string]any{"message": 0}, func(ctx context.Context, _ *order, send sse.Sender) {
		for n := range 3 {
			idemtest.AfterCommit(ctx, func(context.Context) { s.payments++ })
			if send.Data(n) != nil {
				return
			}
		}
	})
	for range 2 {
		assert.Equal(t, "data: 0\n\ndata: 1\n\ndata: 2\n\n", s.send(newRequest(valid)).Body.String())
	}
	assert.Equal(t, 3, s.payments)
}
