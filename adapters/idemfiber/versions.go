package idemfiber

import (
	"context"

	"github.com/valyala/fasthttp"

	"github.com/idem-go/idem/internal/ctxvalue"
)

// These are the methods in which Fiber's versions differ.
type (
	ctxV2 interface {
		UserContext() context.Context
		SetUserContext(context.Context)
		Context() *fasthttp.RequestCtx
	}
	ctxV3 interface {
		Context() context.Context
		SetContext(context.Context)
		RequestCtx() *fasthttp.RequestCtx
	}
)

func userContext(c Ctx) context.Context {
	switch c := c.(type) {
	case ctxV2:
		return c.UserContext()
	case ctxV3:
		return c.Context()
	}
	panic("idemfiber: the context is neither that of Fiber v2 nor that of v3")
}

func setUserContext(ctx context.Context, c Ctx) {
	if v2, ok := c.(ctxV2); ok {
		v2.SetUserContext(ctx)
		return
	}
	c.(ctxV3).SetContext(ctx)
}

func requestCtx(c Ctx) *fasthttp.RequestCtx {
	if v2, ok := c.(ctxV2); ok {
		return v2.Context()
	}
	return c.(ctxV3).RequestCtx()
}

// methodOf returns the method by which Fiber routes, which middleware may have overridden.
func methodOf(c Ctx) string {
	return c.(interface {
		Method(override ...string) string
	}).Method()
}

// isAbandoned reports whether v3's timeout middleware has answered the request.
func isAbandoned(c Ctx) bool {
	v3, ok := c.(interface{ IsAbandoned() bool })
	return ok && v3.IsAbandoned()
}

// enter puts the work's context where each context that a handler may pass finds it.
func enter(workCtx context.Context, c Ctx) (restore func()) {
	outerCtx, outerFallback := userContext(c), c.Locals(ctxvalue.FallbackKey)
	setUserContext(workCtx, c)
	c.Locals(ctxvalue.FallbackKey, workCtx)
	return func() {
		setUserContext(outerCtx, c)
		c.Locals(ctxvalue.FallbackKey, outerFallback)
	}
}
