package idemgin

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"

	"github.com/gin-gonic/gin"
)

// notWritten is gin's Size before the header is written.
const notWritten = -1

// responseWriter is a gin.ResponseWriter on the buffer of idemhttp. As in gin's own, the status
// can change until the body begins.
type responseWriter struct {
	buffer    http.ResponseWriter
	outer     gin.ResponseWriter
	status    int
	statusSet bool
	size      int
	copyErr   error // of the latest ReadFrom
}

func newResponseWriter(buffer http.ResponseWriter, outer gin.ResponseWriter) *responseWriter {
	status := outer.Status() // 404 or 405 if no route matches
	return &responseWriter{buffer: buffer, outer: outer, status: status, statusSet: status != http.StatusOK, size: notWritten}
}

func (w *responseWriter) Header() http.Header      { return w.buffer.Header() }
func (w *responseWriter) Status() int              { return w.status }
func (w *responseWriter) Size() int                { return w.size }
func (w *responseWriter) Written() bool            { return w.size != notWritten }
func (w *responseWriter) Pusher() http.Pusher      { return nil }
func (w *responseWriter) CloseNotify() <-chan bool { return w.outer.CloseNotify() }

// Unwrap lets http.ResponseController set deadlines.
func (w *responseWriter) Unwrap() http.ResponseWriter { return w.buffer }

func (w *responseWriter) WriteHeader(status int) {
	if status > 0 && !w.Written() {
		w.status, w.statusSet = status, true
	}
}

func (w *responseWriter) WriteHeaderNow() {
	if !w.Written() {
		w.size = 0
		w.buffer.WriteHeader(w.status)
	}
}

func (w *responseWriter) Write(p []byte) (int, error) {
	w.WriteHeaderNow()
	n, err := w.buffer.Write(p)
	w.size += n
	return n, err
}

func (w *responseWriter) WriteString(s string) (int, error) { return w.Write([]byte(s)) }

// ReadFrom notices a source that fails, as that of c.DataFromReader may.
func (w *responseWriter) ReadFrom(r io.Reader) (n int64, err error) {
	n, w.copyErr = io.Copy(struct{ io.Writer }{w}, r)
	return n, w.copyErr
}

// Flush sends nothing: the work isn't committed yet.
func (w *responseWriter) Flush() { w.WriteHeaderNow() }

func (w *responseWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return nil, nil, fmt.Errorf("idemgin: hijack: %w", http.ErrNotSupported)
}
