package compat

import (
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
)

// exchange is a request, and the response of its handler.
type exchange struct {
	key, target, contentType, body string

	status   int
	header   http.Header // a nil value removes what outer middleware has set
	response string
}

var exchanges = []exchange{
	{
		key: "json", target: "/payments?z=1&a=%2F", contentType: "application/json", body: `{"to": "a1", "cents": 500}`,
		status: http.StatusCreated, response: `{"id":1}`,
		header: http.Header{"Content-Type": {"application/json"}, "Link": {"</a>", "</b>"}, "X-Note": {"a: ż"}},
	},
	{
		key: `"quoted, \"key\""`, target: "/payments/a%2Fb",
		status: http.StatusNoContent, header: http.Header{"X-Outer": nil},
	},
	{
		key: "form", target: "/payments", contentType: "application/x-www-form-urlencoded", body: "z=1&a=b+c",
		status: http.StatusSeeOther, header: http.Header{"Location": {"/payments/1"}},
	},
	{
		key: "multipart", target: "/receipts", contentType: "multipart/form-data; boundary=b1",
		body:   "--b1\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\nreceipt\r\n--b1--\r\n",
		status: http.StatusOK, response: "\x00\xff\r\n\r\nbinary",
	},
}

// send serves the request, and reports whether the handler ran.
func (x exchange) send(t *testing.T, runner idemstore.Runner, name string) (w *httptest.ResponseRecorder, ran bool) {
	endpoint, err := idemhttp.New(runner, name, idemhttp.Policy{Scope: func(*http.Request) string { return "tenant-1" }, Keep: keep})
	require.NoError(t, err)
	r := httptest.NewRequest(http.MethodPost, x.target, strings.NewReader(x.body))
	r.Header.Set("Idempotency-Key", x.key)
	r.Header.Set("Content-Type", x.contentType)
	w = httptest.NewRecorder()
	w.Header().Set("X-Outer", "set by middleware")
	endpoint.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		ran = true
		maps.Copy(w.Header(), x.header)
		w.WriteHeader(x.status)
		_, _ = io.WriteString(w, x.response)
	})).ServeHTTP(w, r)
	return w, ran
}

func writeResponses(t *testing.T, runner idemstore.Runner, endpoint string) {
	for _, x := range exchanges {
		w, ran := x.send(t, runner, endpoint)
		require.True(t, ran, x.key)
		require.Equal(t, x.status, w.Code, x.key)
	}
}

func checkResponses(t *testing.T, runner idemstore.Runner, endpoint string) {
	for _, x := range exchanges {
		w, ran := x.send(t, runner, endpoint)
		require.False(t, ran, x.key)
		require.Equal(t, x.status, w.Code, x.key)
		require.Equal(t, x.response, w.Body.String(), x.key)
		require.Equal(t, "true", w.Header().Get("Idempotent-Replayed"), x.key)
		for name, values := range x.header {
			require.Equal(t, values, w.Header()[name], "%s: %s", x.key, name)
		}

		x.target = "/refunds"
		w, _ = x.send(t, runner, endpoint)
		require.Equal(t, http.StatusUnprocessableEntity, w.Code, "%s: the stored fingerprint is still compared", x.key)
	}
}
