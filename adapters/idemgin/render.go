package idemgin

import (
	"encoding/xml"
	"errors"
	"fmt"
	"text/template"

	"github.com/gin-gonic/gin"

	"github.com/idem-go/idem/idemhttp"
)

// renderError returns the error that has cut the body short, if there is one. gin reports it with
// c.Error and c.Abort, which a handler may also call after a whole response, so the error must tell.
func (ch *chain) renderError(w *responseWriter) *gin.Error {
	if !w.Written() || !ch.c.IsAborted() {
		return nil
	}
	for _, e := range ch.errors {
		if isEncodingError(e.Err) || errors.Is(e, w.copyErr) {
			return e
		}
	}
	return nil
}

// isEncodingError knows the encoders that write as they go. gin's others encode first.
func isEncodingError(err error) bool {
	return errors.As(err, new(template.ExecError)) || errors.As(err, new(*xml.UnsupportedTypeError))
}

func incomplete(cause error) error {
	return fmt.Errorf("%w: %w", idemhttp.ErrIncompleteResponse, cause)
}
