package idemstore

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/idem-go/idem/internal/ctxvalue"
)

type (
	idKey   struct{}
	markKey = ctxvalue.ClaimFirstKey
)

// WithID returns a context whose [IDFrom] is that of id. A Runner gives it to the work.
func WithID(ctx context.Context, id ID) context.Context {
	return context.WithValue(ctx, idKey{}, id)
}

// withoutID returns a context whose [IDFrom] is empty.
func withoutID(ctx context.Context) context.Context { return context.WithValue(ctx, idKey{}, nil) }

// IDFrom returns the ID of the claim whose work ctx belongs to, in the form of a UUID.
// It is the same for every run, so the work passes it on as the idempotency key of a
// call elsewhere. It is empty outside such work.
//
// In the handler of [Inbox], it is made from the consumer's name, the message's id and the queue's name.
// In the handler of [BatchInbox] it is empty, and a [Guard] doesn't set it either. In those handlers,
// use the message's id as the idempotency key. A function that a store's AfterCommit calls after the
// commit doesn't get the ID either, so read it beforehand.
//
// If each tenant has an inbox in its own schema or database, add the tenant to every event's id that you
// derive from IDFrom. Two tenants' messages with the same id have the same IDFrom, so the next service
// would skip the second tenant's event as a duplicate. If the tenants share an account at a payment
// provider, add the tenant to the provider's key too.
func IDFrom(ctx context.Context) string {
	id, ok := ctxvalue.Get[ID](ctx, idKey{})
	if !ok {
		return ""
	}
	return id.Key()
}

// Key returns what [IDFrom] returns in the work of id: the idempotency key that its provider got.
// It holds only half of the ID, so to find a claim by its key, go through [Unfinished].
func (id ID) Key() string {
	id[6] = id[6]&0x0f | 0x80 // version 8: a custom format
	id[8] = id[8]&0x3f | 0x80 // the variant of RFC 9562
	return fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:16])
}

// mark records whether work that runs under [ClaimFirst] has committed something.
type mark struct {
	outer     *mark // of the work around it
	committed atomic.Bool
}

func withMark(ctx context.Context) (context.Context, *mark) {
	outer, _ := ctxvalue.Get[*mark](ctx, markKey{})
	m := &mark{outer: outer}
	return context.WithValue(ctx, markKey{}, m), m
}

// Committed tells [ClaimFirst] not to run the current work again. Call it inside the work, with the work's
// ctx, right after a step that must not be repeated. If the work then fails, ClaimFirst keeps the claim
// instead of releasing it for a retry. A transaction of pgstore.Begin calls Committed when it commits.
//
// Committed writes nothing to the store. So if the process dies before the work returns, a retry still
// runs the work again, unless KeepFailed is set.
func Committed(ctx context.Context) {
	m, _ := ctxvalue.Get[*mark](ctx, markKey{})
	for ; m != nil; m = m.outer {
		m.committed.Store(true)
	}
}
