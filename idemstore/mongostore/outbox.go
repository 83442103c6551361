package mongostore

import (
	"context"
	"errors"
	"fmt"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
)

// Outbox keeps messages in the collection idem_outbox until an [idemoutbox.Relay] has published them. It is
// also the [idemoutbox.Enqueuer] for handlers. Any number of goroutines may use it.
type Outbox struct {
	idemoutbox.Store // for the relay
	idemoutbox.Admin // Stats, Parked, Retry and Discard

	queue *queue
	opts  []idemoutbox.Option
}

var _ idemoutbox.Enqueuer = (*Outbox)(nil)

// queue is the documents of one outbox. It implements idemoutbox.Store and idemoutbox.Admin.
type queue struct {
	name           string
	events, leases collection
}

// NewOutbox returns the outbox of that name in db. Outboxes share their collections, and each name has its own
// relay. Handlers need an outbox on the client of their store, while the relay may have another. NewOutbox sends
// no request: call [Outbox.Migrate] before the first use.
func NewOutbox(db *mongo.Database, name string, opts ...idemoutbox.Option) *Outbox {
	q := &queue{name: name, events: openCollection(db, "idem_outbox"), leases: openCollection(db, "idem_outbox_leases")}
	return &Outbox{Store: q, Admin: q, queue: q, opts: opts}
}

// The keys of the indexes.
var (
	byLane   = ascending("outbox", "lane", "seq", "state", "size")
	bySeq    = ascending("outbox", "seq")
	byFailed = ascending("outbox", "state", "seq")
)

// Migrate creates the collection and its indexes. Any number of replicas may call it at once, at every start. For a
// standalone server, the error wraps [idem.ErrInvalidOption].
func (o *Outbox) Migrate(ctx context.Context) error {
	if err := idemoutbox.ValidateName(o.queue.name); err != nil {
		return err
	}
	events := o.queue.events.forMigration(ctx)
	if _, err := events.hello(ctx); err != nil {
		return o.queue.wrapError("migrate", err)
	}
	return o.queue.wrapError("migrate", events.createIndexes(ctx,
		mongo.IndexModel{Keys: byLane},
		// Two shards could give out the same seq. With this index, the server refuses to shard the collection.
		mongo.IndexModel{Keys: bySeq, Options: options.Index().SetUnique(true)},
		mongo.IndexModel{Keys: byFailed, Options: options.Index().SetPartialFilterExpression(bson.M{"state": bson.M{"$in": bson.A{retrying, parked}}})},
	))
}

// Enqueue writes msgs in the transaction that ctx belongs to, so they are published if and only if it commits.
// That is the transaction of [Store.InTx], or one of your own on the outbox's client, as under WithTransaction.
// Without one, the error wraps [idemoutbox.ErrNoTransaction].
//
// After an error that wraps [idemoutbox.ErrInvalid] nothing is written, and the transaction can go on. Return any
// other error. Under InTx the work then fails, even if it ignores the error. There Enqueue also refuses a context with
// another session, and a call under a ClaimFirst, whose work a retry would skip.
//
// The store warns if work under InTx uses its transaction for nothing else, since it may be writing with another
// context. A handler that only forwards avoids that warning by calling mongo.SessionFromContext.
//
// A key's messages keep their order only if each transaction changes a common document, such as the account.
// Setting a field to the value that it has is no change.
func (o *Outbox) Enqueue(ctx context.Context, msgs ...idemoutbox.Message) error {
	wake := func() { idemoutbox.WakeStore(o) }
	t := o.queue.events.transactionOf(ctx)
	if t != nil && !t.isUsed() {
		t.enqueues.Add()
		defer t.markUnused() // this use doesn't show that the work's own writes find the transaction
	}
	switch err := o.queue.wrapError("enqueue", o.enqueue(ctx, t, msgs)); {
	case err != nil:
		if t != nil && !errors.Is(err, idemoutbox.ErrInvalid) {
			t.fail(err) // the server may not have heard of it
		}
		return err
	case len(msgs) == 0:
	case t != nil:
		t.after(wake)
	default:
		wake() // the relay then polls more often, until the commit has come
	}
	return nil
}

var (
	errNoTransaction = fmt.Errorf("%w: it needs the context of work under mongostore's InTx or under WithTransaction, on the outbox's client",
		idemoutbox.ErrNoTransaction)
	errOtherSession = fmt.Errorf("%w: the context belongs to work under InTx, but has another session or none, so the event wouldn't commit with the claim; "+
		"pass the handler's context, and call WithTransaction only if its session has no TransactionRunning", idemoutbox.ErrNoTransaction)
	errUnderClaimFirst = errors.New("it was called under a ClaimFirst, whose work a retry of the transaction skips; call it after that work")
)

// enqueue gets a nil t outside of InTx.
func (o *Outbox) enqueue(ctx context.Context, t *transaction, msgs []idemoutbox.Message) error {
	events := o.queue.events
	switch session := mongo.SessionFromContext(ctx); {
	case t != nil && session != t.session && t.isIn(working):
		return errOtherSession
	case session == nil, session.Client() != events.Database().Client(), !session.TransactionRunning():
		return errNoTransaction
	case t != nil && claimFirstOf(ctx) != t.claimFirst:
		return errUnderClaimFirst
	}
	if err := idemoutbox.ValidateName(o.queue.name); err != nil {
		return err
	}
	msgs, err := idemoutbox.Prepare(ctx, msgs, o.opts...)
	if err != nil || len(msgs) == 0 {
		return err
	}
	inserts := make([]mongo.WriteModel, len(msgs))
	for i, m := range msgs {
		if m.Size() > maxContent {
			return fmt.Errorf("%w (%d of %d): it has %d bytes; the limit on MongoDB is %d", idemoutbox.ErrInvalid, i+1, len(msgs), m.Size(), maxContent)
		}
		inserts[i] = insertEvent(o.queue.name, m)
	}
	if t != nil {
		events.timeout = t.store.claims.timeout
	}
	err = events.timeout.Do(ctx, func(ctx context.Context) error {
		_, err := events.BulkWrite(ctx, inserts)
		return err
	})
	if hasCode(err, unauthorized) { // that is no fault of the message
		return idem.Transient(err)
	}
	return err
}

// Name implements idemoutbox.Store.
func (q *queue) Name() string { return q.name }

func (q *queue) wrapError(verb string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("mongostore: outbox %q: %s: %w", q.name, verb, err)
}
