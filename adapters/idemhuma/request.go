package idemhuma

import (
	"bytes"
	"compress/gzip"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"
)

// newRequest returns ctx's request for the endpoint. It copies the strings whose bytes Fiber reuses.
func newRequest(ctx huma.Context) *http.Request {
	url, version := ctx.URL(), ctx.Version()
	r := (&http.Request{
		Method:     strings.Clone(ctx.Method()),
		URL:        &url,
		Proto:      strings.Clone(version.Proto),
		ProtoMajor: version.ProtoMajor,
		ProtoMinor: version.ProtoMinor,
		Host:       strings.Clone(ctx.Host()),
		Header:     make(http.Header),
		RemoteAddr: ctx.RemoteAddr(),
		TLS:        ctx.TLS(),
		Body:       http.NoBody,
	}).WithContext(ctx.Context())
	ctx.EachHeader(r.Header.Add)
	body := ctx.BodyReader()
	r.ContentLength = contentLength(r.Header, body)
	if body != nil {
		r.Body = io.NopCloser(&timedBody{ctx: ctx, body: body})
	}
	return r
}

// contentLength lets the endpoint notice a body that middleware has read.
func contentLength(header http.Header, body io.Reader) int64 {
	switch body := body.(type) {
	case *bytes.Reader: // Fiber may have decompressed it, or written a form anew
		return body.Size()
	case *gzip.Reader:
		return -1
	}
	if body == http.NoBody {
		return 0
	}
	length, err := strconv.ParseInt(header.Get("Content-Length"), 10, 64)
	if err != nil {
		return -1
	}
	return length
}

// timedBody applies the operation's BodyReadTimeout, as Huma would if it were the first to read.
type timedBody struct {
	ctx   huma.Context
	body  io.Reader
	begun bool
}

// Read ignores that a router has no deadlines, as Huma does.
func (b *timedBody) Read(p []byte) (int, error) {
	timeout := b.ctx.Operation().BodyReadTimeout
	switch {
	case b.begun:
	case timeout > 0:
		_ = b.ctx.SetReadDeadline(time.Now().Add(timeout))
	case timeout < 0: // it lifts the server's own
		_ = b.ctx.SetReadDeadline(time.Time{})
	}
	b.begun = true
	n, err := b.body.Read(p)
	if err == io.EOF && timeout > 0 {
		_ = b.ctx.SetReadDeadline(time.Time{}) // or net/http would cancel work that takes longer
	}
	return n, err
}
