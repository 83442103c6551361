// Package ctxvalue finds idem's context values, also through a context that forwards only
// string keys. A *gin.Context is one, and handlers often pass it as their context.
package ctxvalue

import "context"

// FallbackKey is the key under which such a context holds the context.Context of the work.
const FallbackKey = "github.com/idem-go/idem/context"

// RequestContext returns the context of the work if ctx has lost its FallbackKey, or else nil.
// idemgin replaces it in its init function.
var RequestContext = func(context.Context) context.Context { return nil }

// Get returns the value of key in ctx, or else in the context that ctx holds under FallbackKey.
func Get[T any](ctx context.Context, key any) (value T, ok bool) {
	if value, ok = ctx.Value(key).(T); ok {
		return value, true
	}
	workCtx, found := ctx.Value(FallbackKey).(context.Context)
	if !found {
		workCtx = RequestContext(ctx)
	}
	if workCtx != nil {
		value, ok = workCtx.Value(key).(T)
	}
	return value, ok
}

// ClaimFirstKey has a value of its own in each run of work under idemstore.ClaimFirst. By it,
// idemhttp recognises work that can't be rolled back, however the Runner is wrapped.
type ClaimFirstKey struct{}

// DriverSessionKey has a value in work whose transaction a database's driver finds by a key of its own, and so
// not through FallbackKey. mongostore sets it, and idemgin then refuses a *gin.Context that would hide that key.
type DriverSessionKey struct{}

// OutsideWriteKey has a func(line string) under idemtest.TestHandler. pgstore's tracer calls it, from any goroutine,
// with the file and line of each write outside the transaction.
type OutsideWriteKey struct{}
