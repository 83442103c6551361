package idemhttp

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/ctxvalue"
)

// handlerCall is one call of the handler.
type handlerCall struct {
	request *http.Request
	buf     *buffer
	began   time.Time // zero if there was no call
	took    time.Duration

	err        error     // as the handler returned it
	unrendered bool      // err came without a status, so the caller of Serve renders it
	response   *response // nil if there is none that can be sent
	unstored   error     // why work that is done has no stored response
}

func (c *handlerCall) streamed() bool { return c.buf != nil && c.buf.streaming }

// headerAllowance is how many bytes of headers don't count for MaxAnswer, so that a body of just
// that size fits.
const headerAllowance = 4 << 10

// failure is the status of a response that rolls the work back.
type failure int

func (f failure) Error() string { return fmt.Sprintf("idemhttp: the endpoint answered %d", int(f)) }

// work is what the Runner runs. The response is also returned with an error, for a Runner that
// keeps failures.
func (x *exchange) work(ctx context.Context) (stored []byte, err error) {
	if x.call.streamed() {
		return nil, ErrCannotRepeat
	}
	x.callHandler(ctx)
	if x.call.unrendered {
		return nil, x.call.err
	}
	resp, err := x.call.buf.response(ctx)
	if err == nil {
		stored, err = x.storedForm(resp)
	}
	switch {
	case err != nil && x.call.buf.isFinal(): // to fail would make each retry do the work again
		x.call.unstored = err
		stored, err = []byte{}, nil
	case err != nil:
		return nil, err
	case !commits(resp.status):
		err = failure(resp.status)
	}
	x.call.response = resp
	return stored, err
}

func (x *exchange) callHandler(ctx context.Context) {
	x.removeFiles()
	buf := newBuffer(x.w, x.policy.MaxAnswer, x.isIrreversible(ctx))
	x.call = handlerCall{request: x.unread(ctx), buf: buf, began: time.Now()}
	returned := false
	defer func() {
		x.call.took = time.Since(x.call.began)
		if !returned && buf.streaming {
			// The client was told of success. A reverse proxy panics if that client hangs up.
			idemstore.Committed(ctx)
		}
	}()
	x.call.err = x.next(buf, x.call.request)
	returned = true
	buf.end(x.call.err)
	switch {
	case buf.lateFailure != 0:
		x.warnOnce("the handler wrote a failure after a success, which still commits; render the body before writing it",
			"status", buf.status, "ignored", buf.lateFailure)
	case buf.status != 0:
	case x.call.err != nil:
		x.call.unrendered = true
		if status := statusOfError(x.call.err); commits(status) {
			x.warnOnce("the handler returned a success as an error, so its work counts as failed although the client gets that status; "+
				"write the response, and return nil", "status", status)
		}
	case ctx.Err() == nil && !x.isGRPC():
		x.warnOnce("the handler wrote nothing, which counts as 200 and commits its work; " +
			"write a status, and put middleware that writes the response inside the endpoint; " +
			"with oapi-codegen on gin, put idemgin on the router's group, not into Middlewares; " +
			"if you wrap Handler for a framework, use idemgin, idemecho, idemecho5, idemhuma or idemfiber instead")
	}
}

// isIrreversible reports whether the endpoint's Runner is a ClaimFirst, or has called one.
func (x *exchange) isIrreversible(workCtx context.Context) bool {
	_, isClaimFirst := x.runner.(*idemstore.ClaimFirst)
	return isClaimFirst || workCtx.Value(ctxvalue.ClaimFirstKey{}) != x.r.Context().Value(ctxvalue.ClaimFirstKey{})
}

// storedForm returns what is stored of a response, or an error if it can't be stored.
func (x *exchange) storedForm(resp *response) ([]byte, error) {
	if x.policy.NoReplay {
		return []byte{}, nil // there is a response, which isn't kept
	}
	if errors.Is(x.call.err, ErrResponseSent) {
		return nil, x.call.err
	}
	stored := resp.encode()
	if x.call.streamed() || int64(len(stored))-headerAllowance > x.policy.MaxAnswer {
		return nil, responseTooLarge(x.policy.MaxAnswer)
	}
	if x.policy.OmitBody {
		return resp.withoutBody().encode(), nil
	}
	return stored, nil
}

// unread returns the request with its whole body unread. It removes the headers that ask for
// a part of the response, since that would be of no use to a retry.
func (x *exchange) unread(ctx context.Context) *http.Request {
	r := x.r.WithContext(ctx)
	r.Body = io.NopCloser(x.body.reader())
	r.Header = r.Header.Clone()
	r.Header.Del("Range")
	r.Header.Del("If-Range")
	return r
}

// removeFiles removes the files of a form that next has parsed. The server does that
// for its own request only.
func (x *exchange) removeFiles() {
	if r := x.call.request; r != nil && r.MultipartForm != nil && r.MultipartForm != x.r.MultipartForm {
		_ = r.MultipartForm.RemoveAll()
	}
}
