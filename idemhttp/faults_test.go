//go:build go1.25

package idemhttp_test

import (
	"compress/gzip"
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore"
)

// Each of these tests is a fault of real services that such middleware has caused, or
// has not prevented.

// The client hangs up, the payment is made all the same, and the retry pays again.
func TestClientHangsUpWhileTheEndpointCommits(t *testing.T) {
	ctx, hangUp := context.WithCancel(t.Context())
	s := serve(t, nil)
	srv := httptest.NewServer(s.endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		hangUp()
		<-r.Context().Done()
		s.created(w, r)
	})))
	assert.ErrorIs(t, errorOf(srv, toServer(t, srv).WithContext(ctx)), context.Canceled)
	srv.Close() // waits for the endpoint
	assert.Equal(t, replay(201, "run 0"), s.post())
	assert.Empty(t, s.logs.String())
}

// compress is like the middleware that people use: it names the encoding before the
// endpoint runs, if the client knows it.
func compress(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Add("Vary", "Accept-Encoding")
		if !strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
			next.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Content-Encoding", "gzip")
		zip := gzip.NewWriter(w)
		defer zip.Close()
		next.ServeHTTP(zipped{w, zip}, r)
	})
}

type zipped struct {
	http.ResponseWriter
	zip io.Writer
}

func (z zipped) Write(p []byte) (int, error) { return z.zip.Write(p) }

// A compressed first answer makes a replay that says gzip and isn't, or the reverse.
func TestCompressionFurtherOut(t *testing.T) {
	s := serve(t, nil)
	srv := httptest.NewServer(compress(s.handler))
	defer srv.Close()
	for i, accepted := range []string{"gzip", "identity", "gzip"} {
		r := toServer(t, srv)
		r.Header.Set("Accept-Encoding", accepted)
		resp, err := srv.Client().Do(r)
		require.NoError(t, err)
		var text io.Reader = resp.Body
		if accepted == "gzip" {
			assert.Equal(t, "gzip", resp.Header.Get("Content-Encoding"))
			text, err = gzip.NewReader(resp.Body)
			require.NoError(t, err)
		}
		got, err := io.ReadAll(text)
		assert.NoError(t, err)
		assert.Equal(t, "run 1", string(got))
		assert.Equal(t, i > 0, resp.Header.Get("Idempotent-Replayed") == "true")
		assert.NoError(t, resp.Body.Close())
	}
}

// The backend behind a reverse proxy has charged the card, and its answer breaks off.
func TestReverseProxyWhoseBackendBreaksOff(t *testing.T) {
	var charges atomic.Int64
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		charges.Add(1)
		w.Header().Set("Content-Length", "100")
		_, _ = io.WriteString(w, "charg")
	}))
	defer backend.Close()
	target, err := url.Parse(backend.URL)
	require.NoError(t, err)
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	s := serve(t, proxy.ServeHTTP, func(s *service) {
		s.runner = &idemstore.ClaimFirst{Store: s.store, KeepFailed: true}
		s.policy.Wait = -1
	})
	srv := httptest.NewServer(s.handler)
	defer srv.Close()
	assert.Error(t, errorOf(srv, toServer(t, srv)))
	assert.Equal(t, refused(409, "in-progress"), s.post())
	assert.EqualValues(t, 1, charges.Load())
}

// A part of an answer is stored and replayed without its Content-Range.
func TestRangeOfAnAnswer(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		http.ServeContent(w, r, "a.txt", time.Time{}, strings.NewReader("0123456789"))
	})
	part := header("Range", "bytes=2-3")
	assert.Equal(t, ran(200, "0123456789"), s.post(part, header("If-Range", `"x"`)))
	assert.Equal(t, replay(200, "0123456789"), s.post(part))
}

// An endpoint that never stops writing fills the memory.
func TestEndlessAnswer(t *testing.T) {
	for _, noReplay := range []bool{false, true} {
		s := serve(t, func(w http.ResponseWriter, _ *http.Request) {
			chunk, sent := make([]byte, 1<<16), 0
			for err := error(nil); err == nil; sent += len(chunk) {
				_, err = w.Write(chunk)
			}
			assert.LessOrEqual(t, sent, 2<<20)
		}, transactional, func(s *service) { s.policy.NoReplay = noReplay })
		assert.Equal(t, refused(500, "failed"), s.post())
	}
}

// Clients that give up waiting look like a store that is down.
func TestWaitingClientHangsUpWithoutAnAlarm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := serve(t, nil)
		s.handler = s.endpoint.Handler(slow(s.created))
		go s.post()
		synctest.Wait()
		assert.Equal(t, refused(409, "in-progress"), s.post(hangUp(time.Millisecond)))
		gone, cancel := context.WithCancel(t.Context())
		cancel()
		assert.Equal(t, refused(503, "cancelled"), send(s.handler, request("/things", key("k2")).WithContext(gone)))
		time.Sleep(time.Second)
		assert.Equal(t, []string{"returned in-progress", "returned cancelled", "handled"}, s.seen())
		assert.Empty(t, s.logs.String())
	})
}

// Metrics count refusals that were none.
func TestEventOfASuccessHasNoReason(t *testing.T) {
	s := serve(t, nil)
	s.post()
	s.post()
	require.Len(t, s.events, 2)
	for _, e := range s.events {
		assert.Empty(t, e.Reason)
		assert.NoError(t, e.Err)
		assert.Equal(t, "things", e.Name)
		assert.Equal(t, "k1", e.ID)
	}
	assert.Equal(t, 1, s.events[0].Attempt)
	assert.Zero(t, s.events[1].Attempt)
}

// While the database is down, each request is refused, and an Error for each buries all other lines.
func TestAnOutageDoesNotFloodTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cause := idemstore.ErrUnavailable
		s := serve(t, nil, func(s *service) {
			s.runner = runnerFunc(func(func() ([]byte, error)) (*idemstore.Record, error) { return nil, cause })
		})
		for range 250 { // 25 simulated seconds
			require.Equal(t, refused(503, "store-down"), s.post())
			time.Sleep(100 * time.Millisecond)
		}
		assert.Len(t, s.logs.Lines("request refused"), 3)
		assert.Len(t, s.logs.Lines("level=ERROR", "reason=store-down", "count=100"), 2)
		assert.Len(t, s.seen(), 250, "Observe gets each event")

		cause = idemstore.ErrUnknown
		s.post()
		assert.Len(t, s.logs.Lines("reason=outcome-unknown", "count=1"), 1, "the flood hides no other reason")
	})
}

func TestARecordBesideAnErrorIsNoDuplicate(t *testing.T) {
	for name, c := range map[string]struct {
		works bool
		err   error
		want  answer
	}{
		"before the work": {false, idemstore.ErrUnavailable, refused(503, "store-down")},
		"a mismatch":      {false, idemstore.ErrMismatch, refused(422, "key-reused")},
		"in the commit":   {true, idemstore.ErrUnknown, refused(503, "outcome-unknown")},
		"after the work":  {true, idemstore.ErrLost, ran(201, "run 1")},
	} {
		s := serve(t, nil, func(s *service) {
			s.runner = runnerFunc(func(work func() ([]byte, error)) (*idemstore.Record, error) {
				if c.works {
					_, _ = work()
				}
				return &idemstore.Record{Done: true}, c.err
			})
		})
		assert.Equal(t, c.want, s.post(), name)
	}
}
