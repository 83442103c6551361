// Package idemgin runs gin handlers once for each Idempotency-Key, with an [idemhttp.Endpoint].
//
// Its page in the manual is https://github.com/idem-go/idem/blob/main/adapters/idemgin/README.md.
//
// # The handler's context
//
// Values that a sqlstore.Begin of your own adds, such as GORM's transaction, are only in
// c.Request.Context(). So is cancellation, unless you set the engine's ContextWithFallback.
//
// Under mongostore's InTx the engine must have ContextWithFallback, or a write with c would commit
// alone. Without it the handler doesn't run, and the client gets 500. The cause is in c.Errors, and
// each [Middleware] logs it once to slog.Default().
//
// # Responses
//
// A 2xx or 3xx commits even beside c.Error or c.Abort. c.Status(201) counts as writing it, but a
// c.Error after it rolls back together with c.Abort. A handler that writes nothing and reports no
// error commits, with one warning, and the client gets 200.
//
// If a 2xx or 3xx of c.HTML, c.XML or c.DataFromReader fails halfway, the work is rolled back and
// the client gets 500 "failed". Under idemstore.ClaimFirst that work counts as done, and retries
// get 409 "no-answer". gin doesn't mark errors of rendering, so only those of Go's templates, of a
// reader, and of a type that XML can't encode are recognized. With another renderer, call c.Error
// with [idemhttp.ErrIncompleteResponse], or the work commits.
//
// Under KeepFailed, write the status of a failure. An error that is rendered further out isn't
// stored, so its key ends as "interrupted".
//
// # Forwarding
//
// Put [Middleware] only on the route that HandleContext forwards to. If a handler forwards from
// inside Middleware, gin sends the response before the commit:
//   - Its status still decides, except that c.Error rolls back a 200 to 203 that has no body. A
//     c.Abort without a status counts as 200.
//   - The other route's recovery runs inside Middleware, and hides a panic that follows a 2xx.
//   - The response isn't stored, so duplicates get 409 "no-answer".
//   - If the commit or the handler then fails, the connection is cut. A client may already have
//     read a large or flushed response.
package idemgin

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"sync/atomic"

	"github.com/gin-gonic/gin"

	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/internal/ctxvalue"
	"github.com/idem-go/idem/internal/logging"
)

// Middleware runs the rest of the chain once for each key, and replays its response to duplicates.
// Register it after recovery, error handling and authentication, but before middleware that writes the
// handler's response.
//
// A status that the handler has written decides: 2xx and 3xx commit, and others roll back.
// Without one, c.Error and c.Abort roll back. Middleware further out can then render c.Errors;
// if none does, the client gets 500. A panic rolls back and goes on to gin's recovery.
//
// The handler may pass c or c.Request.Context() to idem's functions, such as pgstore.DB.
//
// A chain can't run twice. If the Runner repeats the work, it is rolled back with 503.
//
// Responses are buffered, except for GET: Flush sends nothing, and Hijack fails.
func Middleware(e *idemhttp.Endpoint) gin.HandlerFunc {
	if e == nil {
		panic("idemgin: the endpoint is nil")
	}
	refusalLogged := new(atomic.Bool)
	return func(c *gin.Context) {
		c.Request = c.Request.WithContext(context.WithValue(c.Request.Context(), contextKey{}, c))
		restoreBody(c)
		ch := &chain{c: c, errorsBefore: len(c.Errors), refusalLogged: refusalLogged}
		panicking := true
		defer func() {
			if panicking && !c.Writer.Written() {
				// gin's recovery renders nothing for a broken connection, even if it is the database's.
				c.Status(http.StatusInternalServerError)
			}
			if panicking && ch.buffered {
				retractSuccess(c.Writer)
			}
			if !ch.returned { // else gin would go on with the chain, outside the transaction
				c.Abort()
			}
		}()
		err := e.Serve(c.Writer, c.Request, ch.run)
		panicking = false
		switch {
		case err != nil && !ch.wroteStatus:
			c.Status(ch.failureStatus) // gin sends it in the end, unless an error handler sets another
		case err == nil && ch.failureStatus != 0:
			// The client got a replay or a problem instead, to which nothing may be appended.
			c.Errors = slices.DeleteFunc(c.Errors, func(e *gin.Error) bool { return slices.Contains(ch.errors, e) })
		}
	}
}

type contextKey struct{}

// Context returns gin's context of a request that [Middleware] has passed to a function of the
// [idemhttp.Policy], such as Scope. For other requests it returns nil. In Policy.Key, read a form from r,
// since this context would find an empty one, and keep that for the handler.
func Context(r *http.Request) *gin.Context {
	c, _ := r.Context().Value(contextKey{}).(*gin.Context)
	return c
}

var (
	errAborted    = errors.New("idemgin: the chain was aborted")
	errNoFallback = errors.New("idemgin: MongoDB's driver can't find the transaction through gin's context, " +
		"so a write with it would commit alone; set the engine's ContextWithFallback to true")
)

// chain is the handlers that follow the middleware, for one request.
type chain struct {
	c             *gin.Context
	refusalLogged *atomic.Bool // of the Middleware
	errorsBefore  int          // of middleware further out
	errors        []*gin.Error // the chain's own
	started       bool
	buffered      bool // the method is one that changes something
	returned      bool
	wroteStatus   bool
	failureStatus int // for a failure that nothing renders; 0 if there was no failure
}

func (ch *chain) run(w http.ResponseWriter, r *http.Request) error {
	if ch.started {
		return idemhttp.ErrCannotRepeat
	}
	ch.started = true
	if r == ch.c.Request { // a method that changes nothing
		ch.next()
		return nil
	}
	ch.buffered = true
	writer := newResponseWriter(w, ch.c.Writer)
	restore := ch.enter(writer, r)
	defer restore()
	if key := (ctxvalue.DriverSessionKey{}); r.Context().Value(key) != nil && ch.c.Value(key) == nil {
		ch.refuse(errNoFallback)
		return ch.finish(writer)
	}
	ch.next()
	if ch.forwarded(writer) {
		return ch.finishForwarded(w)
	}
	return ch.finish(writer)
}

func (ch *chain) next() {
	ch.c.Next()
	ch.returned = true
}

// refuse fails in place of the handlers, since the engine is set up wrongly.
func (ch *chain) refuse(cause error) {
	if !ch.refusalLogged.Swap(true) {
		logging.Log(ch.c.Request.Context(), nil, slog.LevelError, "idemgin: request refused", "route", ch.c.FullPath(), "error", cause)
	}
	_ = ch.c.Error(cause)
	ch.c.Status(http.StatusInternalServerError)
}

// enter gives gin's context the writer, the request and the context values of the work.
func (ch *chain) enter(w gin.ResponseWriter, r *http.Request) (restore func()) {
	c := ch.c
	outerWriter, outerRequest := c.Writer, c.Request
	outerWorkCtx, nested := c.Get(ctxvalue.FallbackKey)
	c.Writer, c.Request = w, r
	c.Set(ctxvalue.FallbackKey, r.Context())
	return func() {
		c.Request = outerRequest
		if ch.forwarded(w) {
			return // a Middleware further out must see that too
		}
		c.Writer = outerWriter
		if nested {
			c.Set(ctxvalue.FallbackKey, outerWorkCtx)
		} else {
			c.Delete(ctxvalue.FallbackKey)
		}
	}
}

// finish writes a status that c.Status has only set, and returns the chain's failure.
func (ch *chain) finish(w *responseWriter) (err error) {
	hasError := len(ch.c.Errors) > ch.errorsBefore
	hasFailureStatus := w.Status() >= http.StatusBadRequest
	// An error with an abort is how gin reports a body that it can't render, as in c.JSON(201, NaN).
	leftToErrorHandler := hasError && (hasFailureStatus || ch.c.IsAborted())
	if w.statusSet && !leftToErrorHandler {
		w.WriteHeaderNow()
	}
	ch.wroteStatus = w.Written()
	switch {
	case hasError:
		ch.errors = slices.Clone(ch.c.Errors[ch.errorsBefore:])
		err = ch.c.Errors.Last()
		if cause := ch.renderError(w); cause != nil {
			err = incomplete(cause)
		}
	case ch.c.IsAborted():
		err = errAborted
	default:
		return nil
	}
	ch.failureStatus = http.StatusInternalServerError
	if hasFailureStatus {
		ch.failureStatus = w.Status()
	}
	return err
}
