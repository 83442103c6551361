package mongostore

import (
	"context"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
	"go.mongodb.org/mongo-driver/v2/mongo/readpref"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"

	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

// maxContent bounds a result or an event. It leaves room for the rest of its document in the server's 16 MiB.
const maxContent = 15 << 20

var registry = bson.NewRegistry()

// collection is one of idem's own.
type collection struct {
	*mongo.Collection
	timeout sqlcommon.Timeout
}

// openCollection inherits no setting of the client. Weaker concerns could lose acked work in a failover, and
// other BSON options would change the stored format.
func openCollection(db *mongo.Database, name string) collection {
	settings := options.Collection().
		SetWriteConcern(writeconcern.Majority()).SetReadConcern(readconcern.Majority()).SetReadPreference(readpref.Primary()).
		SetRegistry(registry).SetBSONOptions(&options.BSONOptions{})
	return collection{db.Collection(name, settings), sqlcommon.DefaultTimeout}
}

// alone makes a call outside of the transaction that ctx may belong to, whose rollback would undo it.
func (c collection) alone(ctx context.Context, call func(context.Context) error) error {
	return c.timeout.Do(mongo.NewSessionContext(ctx, nil), call)
}

// forMigration returns c with a timeout that lasts at least until the deadline of ctx.
func (c collection) forMigration(ctx context.Context) collection {
	c.timeout = c.timeout.OrDeadline(ctx)
	return c
}

// createIndexes creates the indexes that are missing. They have the server's default names, so that it finds those
// that were created with another tool.
func (c collection) createIndexes(ctx context.Context, indexes ...mongo.IndexModel) error {
	return c.alone(ctx, func(ctx context.Context) error {
		_, err := c.Indexes().CreateMany(ctx, indexes)
		return err
	})
}

// hello fails unless it reaches a server that has transactions. It reports whether that is a mongos.
func (c collection) hello(ctx context.Context) (sharded bool, err error) {
	err = c.alone(ctx, func(ctx context.Context) error {
		hello, err := c.Database().RunCommand(ctx, bson.M{"hello": 1}).Raw()
		if err != nil {
			return err
		}
		kind, _ := hello.Lookup("msg").StringValueOK()
		if sharded = kind == "isdbgrid"; !sharded && hello.Lookup("setName").IsZero() {
			return errStandalone
		}
		return nil
	})
	return sharded, err
}

func ascending(fields ...string) bson.D {
	keys := make(bson.D, len(fields))
	for i, field := range fields {
		keys[i] = bson.E{Key: field, Value: 1}
	}
	return keys
}

// isLive is the expression for a claim or lease whose time isn't over. A TTL index deletes only once a minute.
var isLive = bson.M{"$gt": bson.A{"$expires_at", "$$NOW"}}

// fromNow is the expression for a time by the server's clock, rounded up to its milliseconds.
func fromNow(d time.Duration) bson.M {
	millis := d.Milliseconds()
	if d%time.Millisecond > 0 {
		millis++
	}
	return bson.M{"$add": bson.A{"$$NOW", millis}}
}

// literal keeps a pipeline from reading the text $x as a field.
func literal(text string) bson.M { return bson.M{"$literal": text} }

// replaceIfFree is the update that writes doc, unless a live document is there for which mine is false. It
// decides in a pipeline, since an upsert's filter can't read the clock, and a duplicate key ends a transaction.
func replaceIfFree(doc bson.D, mine ...bson.M) bson.A {
	isFree := append([]bson.M{{"$not": isLive}}, mine...)
	return bson.A{bson.M{"$replaceWith": bson.M{"$cond": bson.A{bson.M{"$or": isFree}, doc, "$$ROOT"}}}}
}

func upsertAndReturn() *options.FindOneAndUpdateOptionsBuilder {
	return options.FindOneAndUpdate().SetUpsert(true).SetReturnDocument(options.After)
}
