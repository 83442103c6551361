package idemhttp_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

const largeText = "more than four bytes"

func fourBytes(s *service) { s.policy.MaxAnswer = 4 }

func writesLarge(status int) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		for _, c := range largeText {
			_, _ = io.WriteString(w, string(c))
		}
	}
}

func TestIrreversibleWorkIsDoneThoughItsResponseIsTooLargeToStore(t *testing.T) {
	for name, runner := range map[string]idemstore.Runner{
		"ClaimFirst": &idemstore.ClaimFirst{Store: idemstore.NewMemory()},
		"KeepFailed": &idemstore.ClaimFirst{Store: idemstore.NewMemory(), KeepFailed: true},
		"wrapped":    struct{ idemstore.Runner }{&idemstore.ClaimFirst{Store: idemstore.NewMemory()}},
	} {
		s := serve(t, writesLarge(201), fourBytes, func(s *service) { s.runner = runner })
		assert.Equal(t, ran(201, largeText), s.post(), name)
		assert.Equal(t, refused(409, "no-answer"), s.post(), name)
		assert.Equal(t, []string{"handled", "skipped no-answer"}, s.seen())
		assert.Contains(t, s.logs.String(), "4 bytes of Policy.MaxAnswer")
		s.assertRuns(1)
	}
	s := serve(t, writesLarge(201), fourBytes, func(s *service) { s.policy.Optional = true })
	assert.Equal(t, ran(201, largeText), s.post(key()))
}

func TestLargeFailureRunsAgain(t *testing.T) {
	s := serve(t, writesLarge(402), fourBytes)
	for range 2 {
		assert.Equal(t, refused(500, "failed"), s.post())
	}
	s.assertRuns(2)
}

func TestIrreversibleWorkSurvivesAPanicWhileALargeResponseIsSent(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		writesLarge(201)(w, r)
		panic(http.ErrAbortHandler)
	}, fourBytes)
	assert.Panics(t, func() { s.post() })
	assert.Equal(t, refused(409, "no-answer"), s.post())
}

// repeating is a Runner that calls the work twice within one claim.
type repeating struct{ claims idemstore.Runner }

func (r repeating) Run(ctx context.Context, c idemstore.Claim, keep time.Duration, work func(context.Context) ([]byte, error)) (*idemstore.Record, error) {
	return r.claims.Run(ctx, c, keep, func(ctx context.Context) ([]byte, error) {
		_, _ = work(ctx)
		return work(ctx)
	})
}

func TestLargeResponseIsCutOffIfTheRunnerFails(t *testing.T) {
	s := serve(t, writesLarge(201), fourBytes, func(s *service) { s.runner = repeating{&idemstore.ClaimFirst{Store: s.store}} })
	assert.PanicsWithValue(t, http.ErrAbortHandler, func() { s.post() })
	s.assertRuns(1)
}

func TestIncompleteResponseOfIrreversibleWork(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "3")
		w.WriteHeader(http.StatusCreated)
	})
	assert.Equal(t, refused(500, "failed"), s.post())
	assert.Equal(t, refused(409, "no-answer"), s.post())
	assert.Contains(t, s.logs.String(), "Content-Length of 3")
}

func TestHeadersCountForMaxAnswer(t *testing.T) {
	largeHeader := func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Large", strings.Repeat("x", 2<<20))
		w.WriteHeader(http.StatusCreated)
	}
	assert.Equal(t, refused(500, "failed"), serve(t, largeHeader, transactional).post())
	s := serve(t, largeHeader)
	assert.Equal(t, ran(201, ""), s.post())
	assert.Equal(t, refused(409, "no-answer"), s.post())
}

func TestTrapsAreLoggedOnce(t *testing.T) {
	for status, want := range map[int]string{0: "middleware that writes the response inside", 200: "", 303: "", 307: "gets 422", 308: "gets 422"} {
		s := serve(t, func(w http.ResponseWriter, _ *http.Request) {
			if status != 0 {
				w.WriteHeader(status)
			}
		})
		s.post()
		s.post(key("k2"))
		assert.True(t, s.post().replayed)
		if want == "" {
			assert.Empty(t, s.logs.String())
		} else {
			assert.Equal(t, 1, strings.Count(s.logs.String(), want), status)
		}
	}
}

// An error without a status rolls the work back.
func TestGRPCIsWarnedOfOnce(t *testing.T) {
	for contentType, want := range map[string]string{
		"application/grpc": "idemstore.Once", "application/grpc-web+proto": "idemstore.Once", "Application/GRPC+json": "idemstore.Once",
		"application/proto": "wrote nothing", // Connect's own protocol has its failures in the status
	} {
		s := serve(t, func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Grpc-Status", "14") })
		for _, k := range []string{"k1", "k2"} {
			assert.Equal(t, ran(200, ""), s.post(key(k), header("Content-Type", contentType)))
		}
		assert.Len(t, s.logs.Lines("idemhttp"), 1, contentType)
		assert.Len(t, s.logs.Lines(want), 1, contentType)
	}
}

func TestServeLeavesAnErrorToItsCaller(t *testing.T) {
	for _, want := range []error{io.EOF, fmt.Errorf("other work: %w", idemstore.ErrRunning)} {
		s, w, calls := serve(t, nil), httptest.NewRecorder(), 0
		err := s.endpoint.Serve(w, request("/things"), func(w http.ResponseWriter, _ *http.Request) error {
			calls++
			w.Header().Set("Retry-After", "7")
			return want
		})
		assert.Equal(t, want, err)
		assert.Equal(t, 1, calls)
		w.WriteHeader(http.StatusTooManyRequests)
		assert.Equal(t, 429, w.Code)
		assert.Equal(t, "7", w.Header().Get("Retry-After"))
		assert.Equal(t, ran(201, "run 1"), s.post())
		assert.Equal(t, []string{"returned error", "handled"}, s.seen())
	}
}

func TestPanicInObserve(t *testing.T) {
	s := serve(t, nil, func(s *service) { s.policy.Observe = func(context.Context, idem.Event) { panic("bug") } })
	assert.Equal(t, ran(201, "run 1"), s.post())
	assert.Contains(t, s.logs.String(), "Observe panicked")
}

func TestRefusalsSayWhatIsNeeded(t *testing.T) {
	s := serve(t, nil, func(s *service) { s.policy.Challenge = "Bearer" })
	w := httptest.NewRecorder()
	s.handler.ServeHTTP(w, request("/things", user("")))
	assert.Equal(t, "Bearer", w.Header().Get("WWW-Authenticate"))

	w = httptest.NewRecorder()
	s.handler.ServeHTTP(w, request("/things", key(strings.Repeat("ü", 128))))
	assert.Contains(t, w.Body.String(), "1 to 255 bytes")
	assert.Empty(t, w.Header().Get("WWW-Authenticate"))
}
