package idemecho

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"reflect"

	"github.com/labstack/echo/v4"

	"github.com/idem-go/idem/idemhttp"
)

// errorWatcher notices what echo itself keeps no trace of: a call of Error, and the failure of a
// method that writes the status before it has the body.
type errorWatcher struct {
	echo.Context
	failed    bool
	renderErr error
}

func (w *errorWatcher) Error(err error) {
	w.failed = true
	w.Context.Error(err)
}

func (w *errorWatcher) Stream(code int, contentType string, r io.Reader) error {
	w.renderErr = w.Context.Stream(code, contentType, r)
	return w.renderErr
}

func (w *errorWatcher) JSONP(code int, callback string, value any) error {
	w.renderErr = w.Context.JSONP(code, callback, value)
	return w.renderErr
}

func (w *errorWatcher) XML(code int, value any) error {
	w.renderErr = w.Context.XML(code, value)
	return w.renderErr
}

func (w *errorWatcher) XMLPretty(code int, value any, indent string) error {
	w.renderErr = w.Context.XMLPretty(code, value, indent)
	return w.renderErr
}

// callHandler calls next. If that reports a failure with c.Error, and the HTTPErrorHandler renders
// nothing, it writes 500: no response and no error would count as success.
func callHandler(next echo.HandlerFunc, c echo.Context) error {
	if !canWrap(c) {
		return next(c)
	}
	watcher := &errorWatcher{Context: c}
	err := next(watcher)
	if err != nil && errors.Is(err, watcher.renderErr) && c.Response().Committed {
		return fmt.Errorf("%w: %w", idemhttp.ErrIncompleteResponse, err)
	}
	if err == nil && watcher.failed && !c.Response().Committed {
		return c.NoContent(http.StatusInternalServerError)
	}
	return err
}

var defaultContextType = reflect.TypeOf(echo.New().NewContext(nil, nil))

// canWrap reports whether the type of c no longer matters. Handlers assert a custom context's, and
// the router asserts echo's own.
func canWrap(c echo.Context) bool {
	routed := c.Path() != ""
	return routed && reflect.TypeOf(c) == defaultContextType
}
