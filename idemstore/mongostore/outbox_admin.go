package mongostore

import (
	"context"
	"fmt"
	"iter"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"

	"github.com/idem-go/idem/idemoutbox"
)

// Stats implements idemoutbox.Admin.
func (q *queue) Stats(ctx context.Context) (stats idemoutbox.Stats, err error) {
	type totals struct {
		Backlog   int64 `bson:"backlog"`
		Parked    int64 `bson:"parked"`
		AgeMillis int64 `bson:"age"`
	}
	err = q.events.alone(ctx, func(ctx context.Context) error {
		found, err := aggregate[totals](ctx, q.events, bySeq, 1,
			bson.M{"$match": bson.M{"outbox": q.name}},
			bson.M{"$group": bson.M{
				"_id":     nil,
				"backlog": bson.M{"$sum": 1},
				"parked":  bson.M{"$sum": bson.M{"$toInt": bson.M{"$eq": bson.A{"$state", parked}}}},
				"age":     bson.M{"$max": ageOf("$created_at")},
			}})
		for _, t := range found { // an empty outbox has no group
			stats = idemoutbox.Stats{Backlog: t.Backlog, Parked: t.Parked, OldestAge: time.Duration(t.AgeMillis) * time.Millisecond}
		}
		return err
	})
	return stats, q.wrapError("stats", err)
}

// Parked implements idemoutbox.Admin.
func (q *queue) Parked(ctx context.Context, after int64, limit int) ([]idemoutbox.Record, error) {
	return q.list(ctx, parked, after, limit)
}

// AllFailing yields the messages that have failed and that the relay retries, oldest first, such as those for a
// topic that doesn't exist. In an outage, good messages are among them. An error ends the sequence.
func (o *Outbox) AllFailing(ctx context.Context) iter.Seq2[idemoutbox.Record, error] {
	const pageSize = 100
	return func(yield func(idemoutbox.Record, error) bool) {
		for after := int64(0); ; {
			records, err := o.queue.list(ctx, retrying, after, pageSize)
			if err != nil {
				yield(idemoutbox.Record{}, err)
				return
			}
			for _, rec := range records {
				if !yield(rec, nil) {
					return
				}
				after = rec.Seq
			}
			if len(records) < pageSize {
				return
			}
		}
	}
}

// list returns a page of the messages that are parked, or of those that are retrying.
func (q *queue) list(ctx context.Context, state string, after int64, limit int) (records []idemoutbox.Record, err error) {
	err = q.events.alone(ctx, func(ctx context.Context) (err error) {
		if limit < 1 {
			return fmt.Errorf("the limit is %d, but must be at least 1", limit)
		}
		records, err = q.read(ctx, bson.M{"outbox": q.name, "state": state, "seq": bson.M{"$gt": timestampOf(after)}}, byFailed, limit)
		return err
	})
	return records, q.wrapError("list messages", err)
}

// Retry implements idemoutbox.Admin.
func (q *queue) Retry(ctx context.Context, seqs ...int64) (retried int64, err error) {
	err = q.events.alone(ctx, func(ctx context.Context) error {
		result, err := q.events.UpdateMany(ctx, q.parkedWith(seqs), bson.A{bson.M{"$set": bson.M{"state": retrying, "retry_at": "$$NOW"}}})
		if err == nil {
			retried = result.ModifiedCount
		}
		return err
	})
	return retried, q.wrapError("retry", err)
}

// Discard implements idemoutbox.Admin.
func (q *queue) Discard(ctx context.Context, seqs ...int64) (discarded int64, err error) {
	err = q.events.alone(ctx, func(ctx context.Context) error {
		result, err := q.events.DeleteMany(ctx, q.parkedWith(seqs))
		if err == nil {
			discarded = result.DeletedCount
		}
		return err
	})
	return discarded, q.wrapError("discard", err)
}

func (q *queue) parkedWith(seqs []int64) bson.M {
	filter := q.withSeqs(seqs)
	filter["state"] = parked
	return filter
}
