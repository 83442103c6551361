package idemgin

import (
	"bufio"
	"bytes"
	"io"

	"github.com/gin-gonic/gin"
)

// restoreBody puts back the body that ShouldBindBodyWith has moved into gin's context, unless
// other middleware has put one back.
func restoreBody(c *gin.Context) {
	bound, ok := c.Value(gin.BodyBytesKey).([]byte)
	r := c.Request
	if !ok || r.Body == nil {
		return
	}
	rest := bufio.NewReader(r.Body)
	if _, err := rest.Peek(1); err != nil {
		rest.Reset(bytes.NewReader(bound))
		r.ContentLength = int64(len(bound))
	}
	r.Body = io.NopCloser(rest)
}
