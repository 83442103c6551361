// Package enclosing finds work that asks for the claim which it holds itself, and which it would
// wait for forever. Other modules import it, so its API is frozen.
package enclosing

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/ctxvalue"
)

// ErrOwnClaim is the error of a Run whose claim is held by the work around it.
var ErrOwnClaim = fmt.Errorf("%w: the claim is held by the work around this call, as when Do is called inside Inbox "+
	"with the same consumer and id; remove the inner call, or give it a consumer name or an ID of its own", idem.ErrInvalidOption)

type claimKey struct{ token [16]byte }

// Enter returns the context for the work of the claim with that token. Call leave when the work has
// returned, since a goroutine that outlives it may wait for the claim like any other.
func Enter(ctx context.Context, token [16]byte) (workCtx context.Context, leave func()) {
	left := new(atomic.Bool)
	return context.WithValue(ctx, claimKey{token}, left), func() { left.Store(true) }
}

// Holds reports whether ctx belongs to the running work of the claim with that token. Unlike an ID, a
// token is in one store only, however that store is wrapped.
func Holds(ctx context.Context, token [16]byte) bool {
	left, ok := ctxvalue.Get[*atomic.Bool](ctx, claimKey{token})
	return ok && !left.Load()
}
