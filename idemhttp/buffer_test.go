package idemhttp_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// What reaches the client is compared with net/http by FuzzBufferIsLikeNetHTTP. These
// are the differences, and what a middleware further out sees.

func TestNothingIsSentBeforeTheEndpointReturns(t *testing.T) {
	w := httptest.NewRecorder()
	s := serve(t, func(own http.ResponseWriter, _ *http.Request) {
		own.Header().Set("X-A", "a")
		own.WriteHeader(http.StatusEarlyHints)
		_, _ = io.WriteString(own, strings.Repeat("x", 10_000))
		rc := http.NewResponseController(own)
		assert.ErrorIs(t, rc.Flush(), http.ErrNotSupported)
		_, _, err := rc.Hijack()
		assert.ErrorIs(t, err, http.ErrNotSupported)
		assert.Empty(t, w.Header())
		assert.Zero(t, w.Body.Len())
	})
	s.handler.ServeHTTP(w, request("/things"))
	assert.Equal(t, 10_000, w.Body.Len())
}

func TestDeadlinesReachTheConnection(t *testing.T) {
	srv := httptest.NewServer(serve(t, func(w http.ResponseWriter, _ *http.Request) {
		rc := http.NewResponseController(w)
		assert.NoError(t, rc.SetReadDeadline(time.Now().Add(time.Minute)))
		assert.NoError(t, rc.SetWriteDeadline(time.Now().Add(-time.Second)))
	}).handler)
	defer srv.Close()
	assert.ErrorIs(t, errorOf(srv, toServer(t, srv)), io.EOF)
}

// errorOf sends a request that isn't answered.
func errorOf(srv *httptest.Server, r *http.Request) error {
	resp, err := srv.Client().Do(r)
	if err == nil {
		_ = resp.Body.Close()
	}
	return err
}

// toServer returns a request that a client can send to srv.
func toServer(t testing.TB, srv *httptest.Server, options ...option) *http.Request {
	from := request("/things", options...)
	r, err := http.NewRequestWithContext(from.Context(), from.Method, srv.URL+"/things", from.Body)
	require.NoError(t, err)
	r.Header, r.ContentLength = from.Header, from.ContentLength
	return r
}

// The endpoint sees the headers of middleware further out, and may change them. The
// replay has its changes, and nothing else of them.
func TestHeadersFromFurtherOut(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		assert.Equal(t, "1", w.Header().Get("X-Trace"))
		w.Header().Del("Cache-Control")
		w.Header().Set("Etag", "own")
		w.Header().Add("Vary", "Accept")
		w.Header().Set("Set-Cookie", "secret")
		w.Header()["Content-Type"] = nil // don't look at the body
		_, _ = io.WriteString(w, "<html>")
	})
	for i, want := range []http.Header{
		{"X-Trace": {"1"}, "Etag": {"own"}, "Vary": {"Origin", "Accept"}, "Set-Cookie": {"secret"}},
		{"X-Trace": {"2"}, "Etag": {"own"}, "Vary": {"Origin", "Accept"}, "Idempotent-Replayed": {"true"}},
	} {
		w := httptest.NewRecorder()
		w.Header().Set("X-Trace", string('1'+rune(i)))
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("Etag", "outer")
		w.Header().Set("Vary", "Origin")
		s.handler.ServeHTTP(w, request("/things"))
		got := w.Result().Header
		for name, values := range got {
			if len(values) == 0 {
				delete(got, name)
			}
		}
		assert.Equal(t, want, got)
	}
}

func TestTrailersReachTheFirstClient(t *testing.T) {
	srv := httptest.NewServer(serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Trailer", "X-Sum")
		_, _ = io.WriteString(w, "body")
		w.Header().Set("X-Sum", "42")
	}).handler)
	defer srv.Close()
	for _, want := range []http.Header{{"X-Sum": {"42"}}, nil} {
		resp, err := srv.Client().Do(toServer(t, srv))
		require.NoError(t, err)
		text, err := io.ReadAll(resp.Body)
		require.NoError(t, errors.Join(err, resp.Body.Close()))
		assert.Equal(t, "body", string(text))
		assert.Equal(t, want, resp.Trailer)
	}
}

// Only irreversible work streams a large response.
func TestAnswerOverTheLimitFails(t *testing.T) {
	var text string
	s := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Location", "/large")
		half := len(text) / 2
		_, _ = io.WriteString(w, text[:half])
		_, err := io.WriteString(w, text[half:])
		assert.Equal(t, len(text) > 4, err != nil)
	}, transactional, func(s *service) { s.policy.MaxAnswer = 4 })
	text = "12345"
	assert.Equal(t, refused(500, "failed"), s.post())
	text = "1234"
	assert.Equal(t, ran(200, "1234"), s.post())
}

// An endpoint that gives up without a word hasn't done its work.
func TestEndpointThatWroteNothing(t *testing.T) {
	s := serve(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Cancel") != "" {
			r.Context().Value(cancelKey{}).(func())()
		}
	})
	assert.Equal(t, refused(500, "failed"), s.post(cancellable, header("Cancel", "yes")))
	assert.Equal(t, ran(200, ""), s.post())
}

// net/http cuts the connection after an answer that is too short, so that no client takes
// it for whole. Its replay would look whole.
func TestIncompleteAnswerFails(t *testing.T) {
	var parts []string
	s := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "3")
		for _, part := range parts {
			_, _ = io.WriteString(w, part)
		}
	}, transactional)
	for _, parts = range [][]string{nil, {"ab"}, {"ab", "cd"}} {
		assert.Equal(t, refused(500, "failed"), s.post())
	}
	parts = []string{"ab", "c"}
	assert.Equal(t, ran(200, "abc"), s.post())
	assert.Equal(t, replay(200, "abc"), s.post())
}
