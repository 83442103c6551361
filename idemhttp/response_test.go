package idemhttp

import (
	"encoding/hex"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore"
)

// Stores have these from earlier releases. If one of them changes, a retry after the
// deployment runs again, is refused, or gets no response.
func TestStoredFormats(t *testing.T) {
	e, err := New(&idemstore.ClaimFirst{}, "pay", Policy{Scope: func(*http.Request) string { return "ann" }})
	require.NoError(t, err)
	id := e.ID("ann", "k1")
	assert.Equal(t, "fc5d954a1dc05d03f1d81e6a5806da767bb85becaf0ddbc8d0902cd26781c3b2", hex.EncodeToString(id[:]))
	f := e.fingerprint(httptest.NewRequest(http.MethodPost, "/payments?x=1", nil), chunks{[]byte(`{"a":1}`)})
	assert.Equal(t, "01fff6ea74bd334ba940f918f8ab56a1f3dcf1f1da1ea1b30105ce4314cfe7d9", hex.EncodeToString(f[:]))
	e.policy.IgnoreFieldOrder = true
	upload := httptest.NewRequest(http.MethodPost, "/payments?y=2&x=1", nil)
	upload.Header.Set("Content-Type", "multipart/form-data; boundary=x")
	f = e.fingerprint(upload, chunks{[]byte("--x\r\nContent-Disposition: form-data; name=a\r\n\r\n1\r\n--x--\r\n")})
	assert.Equal(t, "81f35f803d378c6da3e4af384adb59473aded9997ff461bf6858c599a252b503", hex.EncodeToString(f[:]))

	stored := "HTTP/1.1 201 \r\nCache-Control: \r\nLink: </a>\r\nLink: </b>\r\n\r\n{\"id\":1}\r\n"
	resp := response{status: 201, header: http.Header{"Link": {"</a>", "</b>"}, "Cache-Control": nil}, body: []byte("{\"id\":1}\r\n")}
	assert.Equal(t, stored, string(resp.encode()))
	decoded, err := decode([]byte(stored))
	require.NoError(t, err)
	assert.Equal(t, &resp, decoded)
}

// A newer release may store responses that this one can't read. Another server can.
func TestAnswerOfAnUnknownFormat(t *testing.T) {
	store := idemstore.NewMemory()
	e, err := New(&idemstore.ClaimFirst{Store: store}, "pay", Policy{
		Scope:  func(*http.Request) string { return "ann" },
		Logger: slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	claim := idemstore.Claim{ID: e.ID("ann", "k"), Token: idemstore.NewToken()}
	require.NoError(t, store.Complete(t.Context(), claim, []byte("\x02..."), e.policy.Keep))

	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil)
	r.Header.Set("Idempotency-Key", "k")
	e.Handler(http.NotFoundHandler()).ServeHTTP(w, r)
	assert.Equal(t, http.StatusConflict, w.Code)
	assert.Equal(t, "1", w.Header().Get("Retry-After"))
}

func FuzzAnswer(f *testing.F) {
	f.Add(201, "Location", "/a", []byte("body"))
	f.Add(200, "X", "\r\n\r\nbody", []byte("\r\n\r\n"))
	f.Add(204, "X", "\x01", []byte(nil))
	f.Add(999, "a\r\nb: c", "", []byte(nil))
	f.Fuzz(func(t *testing.T, status int, name, value string, body []byte) {
		resp := response{status: status, header: http.Header{name: {value}, "Etag": {"1"}}, body: body}
		got, err := decode(resp.encode())
		require.NoError(t, err)
		assert.Equal(t, status, got.status)
		assert.Equal(t, string(body), string(got.body))
		assert.LessOrEqual(t, len(got.header), 2)
		assert.Equal(t, []string{"1"}, got.header["Etag"])
	})
}

// Cookies and credentials are not stored, however their names are spelled.
func TestStoredHeaders(t *testing.T) {
	resp := response{status: 200, header: http.Header{"A": {"a", "", "b"}, "B": {""}, "set-cookie": {"s"}, "AUTHORIZATION": {"s"}}}
	assert.Equal(t, "HTTP/1.1 200 \r\nA: a\r\nA:  \r\nA: b\r\nB:  \r\n\r\n", string(resp.encode()))
	decoded, err := decode(resp.encode())
	require.NoError(t, err)
	assert.Equal(t, http.Header{"A": {"a", "", "b"}, "B": {""}}, decoded.header)

	older, err := decode([]byte("HTTP/1.1 200 \r\nA: a\r\nA: \r\nA: b\r\nset-cookie: s\r\n\r\n"))
	require.NoError(t, err)
	assert.Equal(t, http.Header{"A": {"a", "", "b"}}, older.header)
}
