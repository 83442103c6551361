package idemhttp_test

import (
	"io"
	"mime/multipart"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func ignoreOrder(s *service) { s.policy.IgnoreFieldOrder = true }

func query(fields string) option { return path("/things?" + fields) }

func typedBody(contentType, text string) option {
	return func(r *http.Request) {
		body(text)(r)
		r.Header.Set("Content-Type", contentType)
	}
}

func urlEncoded(fields string) option { return typedBody("application/x-www-form-urlencoded", fields) }

// multipartOf sends fields such as "a=1&file=2" with a new boundary.
func multipartOf(fields string) option {
	var text strings.Builder
	form := multipart.NewWriter(&text)
	for field := range strings.SplitSeq(fields, "&") {
		if name, value, _ := strings.Cut(field, "="); name == "file" {
			part, _ := form.CreateFormFile(name, "receipt.txt")
			_, _ = io.WriteString(part, value)
		} else {
			_ = form.WriteField(name, value)
		}
	}
	_ = form.Close()
	return typedBody(form.FormDataContentType(), text.String())
}

// The order of one name's values still counts.
func TestIgnoreFieldOrder(t *testing.T) {
	const first, reordered = "a=1&a=2&b=3&file=4", "file=4&a=1&b=3&a=2"
	for name, fields := range map[string]func(string) option{"query": query, "form": urlEncoded, "multipart": multipartOf} {
		s := serve(t, nil, ignoreOrder)
		s.post(fields(first))
		assert.Equal(t, replay(201, "run 1"), s.post(fields(reordered)), name)
		assert.Equal(t, refused(422, "key-reused"), s.post(fields(first), method("PUT")), name)
		for _, other := range []string{"a=2&a=1&b=3&file=4", "a=1&a=2&c=3&file=4", "a=1&a=2&b=3&file=5", "a=1a=2&b=3&file=4"} {
			assert.Equal(t, refused(422, "key-reused"), s.post(fields(other)), "%s %s", name, other)
		}
		s = serve(t, nil)
		s.post(fields(first))
		assert.Equal(t, refused(422, "key-reused"), s.post(fields(reordered)), "%s by default", name)
	}
}

func TestIgnoreFieldOrderComparesOtherBodiesWhole(t *testing.T) {
	for _, contentType := range []string{"application/json", "multipart/form-data; boundary=x"} {
		s := serve(t, nil, ignoreOrder)
		s.post(typedBody(contentType, "--x\r\nA: 1&2&3"))
		assert.Equal(t, refused(422, "key-reused"), s.post(typedBody(contentType, "--x\r\nA: 1&3&2")), contentType)
	}
}

// Claims from before IgnoreFieldOrder are still compared.
func TestIgnoreFieldOrderDuringADeployment(t *testing.T) {
	before := serve(t, nil)
	after := serve(t, nil, ignoreOrder, func(s *service) { s.store = before.store })
	before.post(query("b=2&a=1"))
	assert.Equal(t, replay(201, "run 1"), after.post(query("b=2&a=1")))
	assert.Equal(t, refused(422, "key-reused"), after.post(query("b=3&a=1")))
	after.post(query("b=2&a=1"), key("k2"))
	assert.Equal(t, replay(201, "run 1"), before.post(query("b=2&a=1"), key("k2")))
}

// A form gets the response to another only if a handler would find the same values in both.
func FuzzIgnoreFieldOrder(f *testing.F) {
	f.Add("a=1&b=2", "b=2&&a=1")
	f.Add("a=1&%61=2", "%61=2&a=1")
	f.Add("%=1&a;b", "--x\r\n\r\n\r\n--x--")
	f.Fuzz(func(t *testing.T, one, other string) {
		s := serve(t, nil, ignoreOrder)
		s.post(urlEncoded(one))
		if s.post(urlEncoded(other)).replayed {
			want, _ := url.ParseQuery(one)
			got, _ := url.ParseQuery(other)
			assert.Equal(t, want, got)
		}
		parts := typedBody("multipart/form-data; boundary=x", other)
		first := s.post(parts, key("k2"))
		assert.Equal(t, first.status, s.post(parts, key("k2")).status)
	})
}
