package idemhuma

import (
	"net/http"

	"github.com/danielgtaylor/huma/v2"
)

// responseWriter is the endpoint's way to the router's response. Huma can't read the headers that are
// there already, so header begins empty.
type responseWriter struct {
	ctx         huma.Context
	header      http.Header // those that aren't passed on yet
	wroteStatus bool
}

// sharedHeaders are lists to which the middleware further out adds too.
var sharedHeaders = map[string]bool{"Set-Cookie": true, "Vary": true, "Link": true}

func (w *responseWriter) Header() http.Header { return w.header }

func (w *responseWriter) WriteHeader(status int) {
	if w.wroteStatus {
		return
	}
	w.wroteStatus = true
	w.sendHeader()
	w.ctx.SetStatus(status)
}

func (w *responseWriter) Write(p []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	return w.ctx.BodyWriter().Write(p)
}

func (w *responseWriter) sendHeader() {
	for name, values := range w.header {
		for i, value := range values {
			if i > 0 || sharedHeaders[http.CanonicalHeaderKey(name)] {
				w.ctx.AppendHeader(name, value)
			} else {
				w.ctx.SetHeader(name, value)
			}
		}
	}
	clear(w.header)
}
