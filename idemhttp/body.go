package idemhttp

import (
	"compress/gzip"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"mime/multipart"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// readBody reads the whole body, and notices if there was more of it before: all
// bodies would look alike if middleware further out had read them.
func readBody(w http.ResponseWriter, r *http.Request, limit int64) (chunks, error) {
	if r.ContentLength > limit {
		return nil, bodyOver(limit)
	}
	var body chunks
	if r.Body != nil {
		var err error
		body, err = readChunks(http.MaxBytesReader(w, r.Body, limit))
		if err != nil {
			return nil, readProblem(err)
		}
	}
	if !isWhole(r, body) {
		return nil, bodyConsumed.because(fmt.Errorf("%d bytes were left, and ContentLength is %d: "+
			"middleware that reads the body, or parses it as a form, must put it back, "+
			"and must set ContentLength if it has changed the body", body.size(), r.ContentLength))
	}
	return body, nil
}

// readProblem returns what the client is told if a read of the body has failed.
func readProblem(err error) Problem {
	var over *http.MaxBytesError
	switch {
	case errors.As(err, &over):
		return bodyOver(over.Limit) // it may be that of a MaxBytesReader further out
	case isEchosBodyLimit(err):
		return bodyTooLarge
	case errors.Is(err, http.ErrBodyReadAfterClose):
		return bodyConsumed.because(err)
	}
	return bodyUnreadable.because(err)
}

func bodyOver(limit int64) Problem {
	p := bodyTooLarge.saying(fmt.Sprintf("At most %d bytes are allowed", limit))
	p.limit = limit
	return p
}

// isEchosBodyLimit reports whether a read has failed at the limit of echo's BodyLimit, which the error doesn't name.
func isEchosBodyLimit(err error) bool {
	if v5, ok := err.(interface{ StatusCode() int }); ok {
		return v5.StatusCode() == http.StatusRequestEntityTooLarge
	}
	return statusOfError(err) == http.StatusRequestEntityTooLarge
}

// warnOfLargeBody tells the service of a 413, since a webhook's sender may neither retry nor report it.
func (x *exchange) warnOfLargeBody(p Problem) {
	limit, setBy := slog.Int64("limit", p.limit), "middleware further out"
	switch {
	case p.Detail == "":
		limit = slog.String("limit", "unknown")
	case p.limit == x.policy.MaxBody:
		setBy = "Policy.MaxBody"
	}
	x.warnOnce("a request got 413, since its body is over the limit", limit, "set_by", setBy)
}

// isWhole reports whether body, which is what could be read, is all that the client sent.
func isWhole(r *http.Request, body chunks) bool {
	if r.ContentLength > 0 && body.size() >= r.ContentLength {
		return true
	}
	switch mediaType, boundary := contentType(r); {
	case r.MultipartForm != nil:
		return holdsMultipartForm(body.joined(), boundary, r.MultipartForm)
	case r.PostForm != nil && mediaType == urlEncodedForm && r.ContentLength != 0:
		values, _ := url.ParseQuery(string(body.joined())) // like ParseForm, it skips what is malformed
		return body.size() > 0 && maps.EqualFunc(values, r.PostForm, slices.Equal)
	case r.ContentLength <= 0: // there is nothing to compare with
		return true
	}
	// Decompression may leave ContentLength as it was on the wire, where a short body is longer.
	// White space is what a JSON decoder leaves over.
	return wasCompressed(r) && !body.isBlank()
}

// holdsMultipartForm reports whether body has as many fields as the form that was parsed before.
func holdsMultipartForm(body []byte, boundary string, form *multipart.Form) bool {
	parsed := 0
	for _, values := range form.Value {
		parsed += len(values)
	}
	for _, files := range form.File {
		parsed += len(files)
	}
	fields, ok := multipartFields(body, boundary)
	return ok && parsed > 0 && len(fields) == parsed
}

func wasCompressed(r *http.Request) bool {
	_, gunzipped := r.Body.(*gzip.Reader) // by middleware that may have removed the header
	coding := r.Header.Get("Content-Encoding")
	return gunzipped || coding != "" && !strings.EqualFold(coding, "identity")
}
