package idemhttp_test

import (
	"bytes"
	"compress/gzip"
	"io"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore"
)

func TestBodyAfterOtherMiddleware(t *testing.T) {
	const payment = `{"account":"a1","cents":500}`
	zipped, named := body(compressed("gzip", payment)), header("Content-Encoding", "gzip")
	gunzip := func(r *http.Request) { r.Body, _ = gzip.NewReader(r.Body) }
	wrap := func(r *http.Request) { r.Body = io.NopCloser(r.Body) }
	chunked := func(r *http.Request) { r.ContentLength = -1 }
	readAll := func(r *http.Request) { _, _ = io.ReadAll(r.Body) }
	parse := func(r *http.Request) { r.FormValue("a") }
	replace := func(text string) option {
		return func(r *http.Request) { r.Body = io.NopCloser(strings.NewReader(text)) }
	}
	parseAndPutBack := func(r *http.Request) {
		whole, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(whole))
		parse(r)
		r.Body = io.NopCloser(bytes.NewReader(whole))
	}
	for name, whole := range map[string][]option{
		"decompressed":                 {zipped, named, gunzip, wrap},
		"decompressed, header removed": {zipped, gunzip},
		"form":                         {urlEncoded("a=1"), parseAndPutBack},
		"empty form":                   {urlEncoded(""), parse},
		"chunked form":                 {urlEncoded("a=1"), chunked, parseAndPutBack},
		"form encoded again":           {urlEncoded("a=x%20y"), parse, replace("a=x+y")},
		"multipart":                    {multipartOf("a=1"), parseAndPutBack},
		"chunked multipart":            {multipartOf("a=1&file=2"), chunked, parseAndPutBack},
	} {
		assert.Equal(t, ran(201, "run 1"), serve(t, nil).post(whole...), name)
	}
	for name, gone := range map[string][]option{
		"decompressed and read": {zipped, named, gunzip, readAll},
		"closed by the server":  {func(r *http.Request) { r.Body = io.NopCloser(iotest.ErrReader(http.ErrBodyReadAfterClose)) }},
		"half a form":           {urlEncoded("a=1&b=2"), chunked, parse, replace("a=1")},
		"read, then parsed":     {urlEncoded("a=1"), chunked, readAll, parse},
		"chunked multipart":     {multipartOf("a=1"), chunked, parse},
	} {
		assert.Equal(t, refused(500, "body-consumed"), serve(t, nil).post(gone...), name)
	}
}

func TestTheErrorForAShortenedBodySaysToSetContentLength(t *testing.T) {
	const short = `{"name":"Ann"}`
	sent := body(`{"name": "Ann"}`)
	shorten := func(r *http.Request) { r.Body = io.NopCloser(strings.NewReader(short)) }
	s := serve(t, nil)
	assert.Equal(t, refused(500, "body-consumed"), s.post(sent, shorten))
	assert.Len(t, s.logs.Lines("must set ContentLength"), 1)
	assert.Equal(t, ran(201, "run 1"), s.post(sent, shorten, func(r *http.Request) { r.ContentLength = int64(len(short)) }))
}

func TestAnUploadAllocatesAboutItsSize(t *testing.T) {
	const size = 8 << 20
	file := strings.Repeat("x", size)
	allocated := func(want answer, options ...option) float64 {
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			n, _ := io.Copy(io.Discard, r.Body)
			assert.EqualValues(t, size, n)
			w.WriteHeader(http.StatusCreated)
		}, func(s *service) { s.policy.MaxBody, s.policy.Optional = size, true })
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		assert.Equal(t, want, s.post(options...))
		runtime.ReadMemStats(&after)
		return float64(after.TotalAlloc-before.TotalAlloc) / size
	}
	for name, kind := range map[string]option{
		"plain":     key("k1"),
		"no key":    key(),
		"chunked":   func(r *http.Request) { r.ContentLength = -1 },
		"multipart": header("Content-Type", "multipart/form-data; boundary=b"),
	} {
		times := allocated(ran(201, ""), body(file), kind)
		t.Logf("%s: %.2f times its size", name, times)
		assert.Less(t, times, 1.2, name)
	}
	assert.Less(t, allocated(refused(500, "body-consumed"), func(r *http.Request) { r.ContentLength = size }), 0.05, "Content-Length alone")
}

func TestCopyingAnEmptyBodyLeavesTheStatusOpen(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(w, r.Body)
		w.WriteHeader(http.StatusNoContent)
	})
	assert.Equal(t, ran(204, ""), s.post(body("")))
}

// The fingerprint is a stored format. The boundary comes to lie across the ends of the first chunks.
func TestFingerprintOfALongMultipartBody(t *testing.T) {
	for padding := 500; padding <= 512; padding++ {
		text := strings.Repeat("-", padding) + strings.Repeat("--boundary--bound", 300)
		s := serve(t, nil)
		s.post(body(text), header("Content-Type", "multipart/mixed; boundary=boundary"))
		rec, _, err := s.store.Lookup(t.Context(), s.endpoint.ID("ann", "k1"))
		require.NoError(t, err)
		want := idemstore.NewFingerprint(1, []byte("POST"), []byte("/things"), []byte(strings.ReplaceAll(text, "--boundary", "--")))
		require.Equal(t, want, rec.Fingerprint, padding)
	}
}
