package idemfiber

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/valyala/fasthttp"
)

// newRequest returns c's request for the endpoint. It copies each string, since fasthttp reuses its bytes.
func newRequest(ctx context.Context, c Ctx) *http.Request {
	req, conn := c.Request(), requestCtx(c)
	r := (&http.Request{
		Method:        strings.Clone(methodOf(c)),
		RequestURI:    string(req.Header.RequestURI()),
		URL:           &url.URL{Path: string(req.URI().Path()), RawQuery: string(req.URI().QueryString())},
		Proto:         string(req.Header.Protocol()),
		Host:          string(req.Host()),
		Header:        make(http.Header),
		ContentLength: int64(max(req.Header.ContentLength(), -1)),
		RemoteAddr:    conn.RemoteAddr().String(),
		TLS:           conn.TLSConnectionState(),
	}).WithContext(ctx)
	r.ProtoMajor, r.ProtoMinor, _ = http.ParseHTTPVersion(r.Proto)
	//nolint:staticcheck // fasthttp 1.51 has only VisitAll
	req.Header.VisitAll(func(name, value []byte) { r.Header.Add(string(name), string(value)) })

	switch boundary := req.Header.MultipartFormBoundary(); {
	case req.IsBodyStream():
		r.Body = &requestStream{req: req, length: r.ContentLength, isForm: len(boundary) > 0}
	case len(boundary) > 0:
		r.Body = &sortedForm{req: req, boundary: string(boundary), length: &r.ContentLength}
	default:
		body := req.Body() // middleware may have replaced it, and left the header
		r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	}
	return r
}

// removeRange does what the endpoint does to its own request, since a part of a response is of no use to a retry.
func removeRange(header *fasthttp.RequestHeader) {
	header.Del(fasthttp.HeaderRange)
	header.Del(fasthttp.HeaderIfRange)
}

// requestStream is a body that fasthttp hasn't read yet. The endpoint reads no more of it than its limit.
type requestStream struct {
	req    *fasthttp.Request
	length int64 // -1 if it is unknown
	isForm bool
	read   int64
	ended  bool
}

func (s *requestStream) Read(p []byte) (int, error) {
	if s.ended {
		return 0, io.EOF
	}
	n, err := s.req.BodyStream().Read(p)
	s.read += int64(n)
	switch {
	case err != io.EOF:
		return n, err
	case s.read == 0 && s.isForm: // middleware has parsed it
		return n, http.ErrBodyReadAfterClose
	case s.read > 0 && s.read < s.length:
		return n, io.ErrUnexpectedEOF
	}
	s.ended = true
	_ = s.req.CloseBodyStream() // in old fasthttp, a further read would wait for another chunk
	return n, io.EOF
}

func (*requestStream) Close() error { return nil }
