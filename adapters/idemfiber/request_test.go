package idemfiber_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"mime/multipart"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemhttp"
)

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }

func TestThePolicyMayKeepTheRequestsStrings(t *testing.T) {
	seen := make(chan *http.Request, 2)
	s := (&service{policy: idemhttp.Policy{Scope: func(r *http.Request) string { seen <- r; return "ann" }}}).start(t, paid)
	const request = "%s HTTP/1.1\r\nHost: %s\r\nIdempotency-Key: %[2]s\r\nContent-Length: 0\r\nConnection: %s\r\n\r\n"
	s.raw(fmt.Sprintf(request, "PUT /aa?a=a", "aa", "keep-alive") + fmt.Sprintf(request, "POST /bb?b=b", "bb", "close"))
	r := <-seen
	assert.Equal(t, []string{"PUT", "/aa?a=a", "/aa?a=a", "aa", "aa"}, []string{r.Method, r.RequestURI, r.URL.String(), r.Host, r.Header.Get("Idempotency-Key")})
	assert.Contains(t, r.RemoteAddr, "127.0.0.1:")
}

func TestARangeIsIgnored(t *testing.T) {
	receipt := filepath.Join(t.TempDir(), "receipt")
	require.NoError(t, os.WriteFile(receipt, []byte("paid"), 0o600))
	s := new(service).start(t, func(c *fiber.Ctx) error { return c.SendFile(receipt) })
	assert.Equal(t, []string{"paid", "paid"}, []string{s.post("Range", "bytes=0-1").body, s.post().body})
}

// form has a new boundary each time. Its fields have a header that fasthttp drops.
func form(t *testing.T, cents string, file []byte) (body io.Reader, contentType string) {
	var text bytes.Buffer
	w := multipart.NewWriter(&text)
	for _, name := range []string{"e", "d", "c", "b", "a"} {
		field, err := w.CreatePart(map[string][]string{"Content-Disposition": {`form-data; name="` + name + `"`}, "Content-Type": {"text/plain"}})
		require.NoError(t, err)
		fmt.Fprint(field, cents)
		part, err := w.CreateFormFile("file-"+name, name)
		require.NoError(t, err)
		_, _ = part.Write(file)
	}
	require.NoError(t, w.Close())
	return &text, w.FormDataContentType()
}

func TestARetriedFormIsTheSameRequest(t *testing.T) {
	for name, config := range map[string]fiber.Config{
		"parsed": {}, "unparsed": {DisablePreParseMultipartForm: true}, "streamed": {StreamRequestBody: true, DisablePreParseMultipartForm: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := (&service{config: config}).start(t, func(c *fiber.Ctx) error {
				form, err := c.MultipartForm()
				if err != nil {
					return err
				}
				return c.SendString(fmt.Sprint(form.Value["a"], form.File["file-a"][0].Size))
			})
			send := func(cents, file string) response {
				body, contentType := form(t, cents, []byte(file))
				return s.send(http.MethodPost, body, "Content-Type", contentType)
			}
			for range 100 {
				require.Equal(t, "[500] 4", send("500", "scan").body)
			}
			assert.Equal(t, []int{422, 422}, []int{send("501", "scan").status, send("500", "fake").status})
			assert.EqualValues(t, 1, s.payments.Load())
		})
	}
}

func TestAStreamedBodyStaysAStream(t *testing.T) {
	text := strings.Repeat("x", 100_000)
	for _, body := range []func(string) io.Reader{
		func(text string) io.Reader { return strings.NewReader(text) },
		func(text string) io.Reader { return io.MultiReader(strings.NewReader(text)) }, // chunked
	} {
		s := &service{config: fiber.Config{StreamRequestBody: true}, outer: func(c *fiber.Ctx) error {
			defer c.Body() // as a logger does
			return c.Next()
		}}
		s.start(t, func(c *fiber.Ctx) error {
			got, err := io.ReadAll(c.Request().BodyStream())
			assert.NoError(t, err)
			return c.Send(got)
		})
		for range 2 {
			assert.Equal(t, text, s.send(http.MethodPost, body(text)).body)
		}
		assert.Equal(t, 422, s.send(http.MethodPost, body(text+"y")).status)
		assert.EqualValues(t, 1, s.payments.Load())
	}
}

func TestAStreamedFormThatMiddlewareHasReadIsNoEmptyOne(t *testing.T) {
	s := (&service{config: fiber.Config{StreamRequestBody: true}, outer: func(c *fiber.Ctx) error {
		c.FormValue("csrf")
		return c.Next()
	}}).start(t, func(c *fiber.Ctx) error { return c.SendString(c.FormValue("a")) })
	body, contentType := form(t, "500", nil)
	got := s.send(http.MethodPost, io.MultiReader(body), "Content-Type", contentType)
	assert.Regexp(t, "^500$|"+idemhttp.TypeBodyConsumed, got.body) // the newest fasthttp keeps the form
}

func TestAStreamedBodyThatBreaksOffIsTheClientsFault(t *testing.T) {
	s := (&service{config: fiber.Config{StreamRequestBody: true}}).start(t, paid)
	conn, err := net.Dial("tcp", s.address)
	require.NoError(t, err)
	defer conn.Close()
	_, err = fmt.Fprint(conn, "POST / HTTP/1.1\r\nHost: a\r\nIdempotency-Key: k1\r\nContent-Length: 20000\r\n\r\n", strings.Repeat("x", 10_000))
	require.NoError(t, errors.Join(err, conn.(*net.TCPConn).CloseWrite()))
	answer, _ := io.ReadAll(conn)
	assert.Contains(t, string(answer), idemhttp.TypeBodyUnreadable)
}

func TestAnUnreadBodyIsNotTheNextRequest(t *testing.T) {
	s := (&service{config: fiber.Config{StreamRequestBody: true}}).start(t, paid)
	body := strings.Repeat("x", 8<<10) + "POST / HTTP/1.1\r\nHost: a\r\nIdempotency-Key: k1\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
	s.raw(fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", len(body), body))
	assert.Zero(t, s.payments.Load())
}

func TestALargeStreamedBodyIsRefusedUnread(t *testing.T) {
	const size = 40 << 20
	const head, tail = "--b\r\nContent-Disposition: form-data; name=\"a\"; filename=\"a\"\r\n\r\n", "\r\n--b--\r\n"
	for _, contentType := range []string{"text/plain", "multipart/form-data; boundary=b"} {
		for _, length := range []int64{int64(len(head) + size + len(tail)), -1} {
			var allocated uint64
			status := make(chan int, 1) // the client may see the closed connection first
			s := (&service{config: fiber.Config{StreamRequestBody: true}, outer: func(c *fiber.Ctx) error {
				var before, after runtime.MemStats
				runtime.ReadMemStats(&before)
				err := c.Next()
				runtime.ReadMemStats(&after)
				allocated = after.TotalAlloc - before.TotalAlloc
				status <- c.Response().StatusCode()
				return err
			}}).start(t, paid)
			body := io.MultiReader(strings.NewReader(head), io.LimitReader(zeros{}, size), strings.NewReader(tail))
			r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+s.address, body)
			require.NoError(t, err)
			r.ContentLength, r.Header = length, http.Header{"Idempotency-Key": {"k1"}, "Content-Type": {contentType}}
			if resp, err := http.DefaultClient.Do(r); err == nil {
				_ = resp.Body.Close()
			}
			assert.Equal(t, 413, <-status, "%s, %d", contentType, length)
			assert.Less(t, allocated, uint64(10<<20), "%s, %d", contentType, length)
		}
	}
}
