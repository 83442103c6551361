package idemoutbox

import (
	"context"
	"errors"
)

// Enqueuer is an outbox as a handler sees it. It names no driver, so the same handler runs on
// pgstore, on sqlstore and, in a test, on idemtest.DB. Each of their outboxes has a method
// Enqueuer that returns one, and the outbox of mongostore is one itself.
type Enqueuer interface {
	// Enqueue writes msgs in the transaction that ctx belongs to, so they are published if and
	// only if it commits. That is the transaction of an idemstore.Runner, under idemstore.Inbox,
	// idemstore.Once or an endpoint of idemhttp. Without one the error wraps [ErrNoTransaction].
	//
	// After an error that wraps [ErrInvalid] nothing is written, and the transaction can go on.
	// Return any other error from the handler, so that the transaction is rolled back.
	Enqueue(ctx context.Context, msgs ...Message) error
}

// ErrNoTransaction is wrapped by the error of an [Enqueuer] whose context belongs to no
// transaction, or to one that has been committed. Nothing has been written then.
var ErrNoTransaction = errors.New("idemoutbox: the context has no transaction")
