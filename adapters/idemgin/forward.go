package idemgin

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/gin-gonic/gin"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/internal/ctxvalue"
)

// Engine.HandleContext forwards a request to another route, and resets gin's context for that.
// The keys and errors are gone, and the writer is the client's again. Only the request stays, so
// that is where the other route's handler finds the transaction.
func init() {
	ctxvalue.RequestContext = func(ctx context.Context) context.Context {
		if r, _ := ctx.Value(gin.ContextRequestKey).(*http.Request); r != nil && Context(r) != nil {
			return r.Context()
		}
		return nil
	}
}

var errForwarded = errors.New("idemgin: the handler that the request was forwarded to has failed")

// forwarded reports whether gin's context has been reset since it got the writer w.
func (ch *chain) forwarded(w gin.ResponseWriter) bool {
	_, hasKeys := ch.c.Get(ctxvalue.FallbackKey)
	return !hasKeys && ch.c.Writer != w
}

// finishForwarded lets the response decide that went past the buffer.
func (ch *chain) finishForwarded(buffer http.ResponseWriter) error {
	sent, last := ch.c.Writer, ch.c.Errors.Last()
	ch.wroteStatus = true
	onlyError := last != nil && sent.Size() == 0 && sent.Status() < http.StatusNoContent
	if onlyError || sent.Status() >= http.StatusBadRequest {
		retractSuccess(sent)
		return errForwarded
	}
	buffer.WriteHeader(sent.Status())
	if last != nil && isEncodingError(last.Err) {
		retractSuccess(sent)
		return incomplete(last)
	}
	return idemhttp.ErrResponseSent
}

// retractSuccess breaks the connection if a success is on its way for work that has failed.
func retractSuccess(w gin.ResponseWriter) {
	if w.Written() && w.Status() < http.StatusBadRequest {
		_ = http.NewResponseController(w).SetWriteDeadline(time.Unix(1, 0))
	}
}
