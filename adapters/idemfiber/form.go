package idemfiber

import (
	"bytes"
	"io"
	"mime/multipart"
	"net/textproto"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"
)

// sortedForm is the body of a multipart form. fasthttp keeps only the parsed form, and writes it anew in a
// random order, so each retry would look like another request. The form is written at the first read, since
// it may have large files on disk, and the endpoint refuses those by their length.
type sortedForm struct {
	req      *fasthttp.Request
	boundary string
	length   *int64 // the request's ContentLength, which changes when the form is written anew
	body     *bytes.Reader
}

func (f *sortedForm) Read(p []byte) (int, error) {
	if f.body == nil {
		var shuffled bytes.Buffer
		if err := f.req.BodyWriteTo(&shuffled); err != nil {
			return 0, err
		}
		sorted, err := sortParts(shuffled.Bytes(), f.boundary)
		if err != nil { // fasthttp hasn't parsed it either, so it is as the client sent it
			sorted = shuffled.Bytes()
		}
		f.body, *f.length = bytes.NewReader(sorted), int64(len(sorted))
	}
	return f.body.Read(p)
}

func (*sortedForm) Close() error { return nil }

type part struct {
	name    string
	header  textproto.MIMEHeader
	content []byte
}

// sortParts returns the form with its parts in the order of their names. The parts of one name keep their order.
func sortParts(form []byte, boundary string) ([]byte, error) {
	parts, err := readParts(form, boundary)
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(parts, func(a, b part) int { return strings.Compare(a.name, b.name) })
	var sorted bytes.Buffer
	w := multipart.NewWriter(&sorted)
	if err := w.SetBoundary(boundary); err != nil {
		return nil, err
	}
	for _, p := range parts { // a bytes.Buffer returns no errors
		content, _ := w.CreatePart(p.header)
		_, _ = content.Write(p.content)
	}
	_ = w.Close()
	return sorted.Bytes(), nil
}

func readParts(form []byte, boundary string) (parts []part, err error) {
	if !bytes.Contains(form, []byte("--"+boundary+"--")) {
		return nil, io.ErrUnexpectedEOF // the reader takes a form that ends within a part's header for complete
	}
	reader := multipart.NewReader(bytes.NewReader(form), boundary)
	for {
		p, err := reader.NextRawPart()
		if err == io.EOF { //nolint:errorlint // a wrapped EOF means that the form is cut off
			return parts, nil
		}
		if err != nil {
			return nil, err
		}
		content, err := io.ReadAll(p)
		if err != nil {
			return nil, err
		}
		parts = append(parts, part{p.FormName(), p.Header, content})
	}
}
