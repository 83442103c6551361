package mongostore

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/internal/sqloutbox"
)

// The states of an event.
const (
	pending  = "pending"
	retrying = "retrying"
	parked   = "parked"
)

// content is the stored form of a message.
type content struct {
	ID      string   `bson:"id"`
	Topic   string   `bson:"topic"`
	Key     string   `bson:"key"`
	Headers []header `bson:"headers"` // a list, since a name may have a $ or a dot
	Body    []byte   `bson:"body"`
}

type header struct {
	Name  string `bson:"name"`
	Value string `bson:"value"`
}

type newEvent struct {
	Outbox  string  `bson:"outbox"`
	Content content `bson:",inline"`
	Size    int64   `bson:"size"`
	Lane    int64   `bson:"lane"`
	State   string  `bson:"state"`
}

// insertEvent is an upsert, since only an update can ask for the server's timestamp. That ticks the replica set's
// logical clock, so it is unique and rises, also through failovers. A counter would make all transactions conflict.
func insertEvent(outbox string, m idemoutbox.Message) mongo.WriteModel {
	c := content{ID: m.ID, Topic: m.Topic, Key: m.Key, Headers: []header{}, Body: m.Body}
	if c.Body == nil {
		c.Body = []byte{}
	}
	for _, name := range slices.Sorted(maps.Keys(m.Headers)) {
		c.Headers = append(c.Headers, header{name, m.Headers[name]})
	}
	return mongo.NewUpdateOneModel().SetUpsert(true).SetFilter(bson.M{"_id": bson.NewObjectID()}).SetUpdate(bson.M{
		"$set":         newEvent{Outbox: outbox, Content: c, Size: int64(m.Size()), Lane: sqloutbox.LaneOf(m.Key), State: pending},
		"$currentDate": bson.M{"seq": bson.M{"$type": "timestamp"}, "created_at": true},
	})
}

// counterBits is the width of a timestamp's counter, which the server keeps within an int32.
const counterBits = 31

func seqOf(t bson.Timestamp) int64 { return int64(t.T)<<counterBits | int64(t.I) }

func timestampOf(seq int64) bson.Timestamp {
	seq = max(seq, 0)
	return bson.Timestamp{T: uint32(seq >> counterBits), I: uint32(seq & (1<<counterBits - 1))}
}

// withSeqs is the filter for those events of the outbox.
func (q *queue) withSeqs(seqs []int64) bson.M {
	timestamps := make([]bson.Timestamp, len(seqs))
	for i, seq := range seqs {
		timestamps[i] = timestampOf(seq)
	}
	return bson.M{"outbox": q.name, "seq": bson.M{"$in": timestamps}}
}

// ageOf is the expression for the milliseconds since a time. It isn't negative after the clock was set back.
func ageOf(field string) bson.M {
	return bson.M{"$max": bson.A{0, bson.M{"$subtract": bson.A{"$$NOW", field}}}}
}

// storedEvent has what the store itself has written. The content is decoded apart, since an operator may edit it.
type storedEvent struct {
	Seq       bson.Timestamp `bson:"seq"`
	AgeMillis int64          `bson:"age"`
	Attempts  int            `bson:"attempts"`
	LastError string         `bson:"last_error"`
}

// read returns the first records that match filter, oldest first.
func (q *queue) read(ctx context.Context, filter bson.M, index bson.D, limit int) ([]idemoutbox.Record, error) {
	docs, err := aggregate[bson.Raw](ctx, q.events, index, limit,
		bson.M{"$match": filter}, bson.M{"$sort": ascending("seq")}, bson.M{"$limit": limit}, bson.M{"$set": bson.M{"age": ageOf("$created_at")}})
	if err != nil {
		return nil, err
	}
	records := make([]idemoutbox.Record, len(docs))
	for i, doc := range docs {
		if records[i], err = decodeEvent(doc); err != nil {
			return nil, err
		}
	}
	return records, nil
}

func decodeEvent(doc bson.Raw) (idemoutbox.Record, error) {
	var e storedEvent
	if err := bson.Unmarshal(doc, &e); err != nil {
		return idemoutbox.Record{}, fmt.Errorf("the document %v: %w", doc.Lookup("_id"), err)
	}
	rec := idemoutbox.Record{Seq: seqOf(e.Seq), Age: time.Duration(e.AgeMillis) * time.Millisecond, Attempts: e.Attempts, LastError: e.LastError}
	var c content
	if err := bson.Unmarshal(doc, &c); err != nil {
		rec.Corrupt = err
		rec.ID, _ = doc.Lookup("id").StringValueOK()
		rec.Key, _ = doc.Lookup("key").StringValueOK()
		return rec, nil
	}
	rec.Message = idemoutbox.Message{ID: c.ID, Topic: c.Topic, Key: c.Key, Body: c.Body}
	if len(c.Headers) > 0 {
		rec.Headers = make(map[string]string, len(c.Headers))
	}
	for _, h := range c.Headers {
		rec.Headers[h.Name] = h.Value
	}
	return rec, nil
}

// aggregate runs a pipeline on an index, and asks for its up to limit results in one round trip.
func aggregate[T any](ctx context.Context, c collection, index bson.D, limit int, pipeline ...bson.M) (results []T, err error) {
	cursor, err := c.Aggregate(ctx, pipeline, options.Aggregate().SetHint(index).SetBatchSize(int32(min(limit, math.MaxInt32-1)+1)))
	if hasCode(err, badValue) {
		return nil, fmt.Errorf("%w (Outbox.Migrate creates the indexes)", err)
	}
	if err != nil {
		return nil, err
	}
	err = cursor.All(ctx, &results)
	return results, err
}
