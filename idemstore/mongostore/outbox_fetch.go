package mongostore

import (
	"context"
	"maps"
	"slices"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/internal/sqloutbox"
)

// Fetch implements idemoutbox.Store. It chooses the messages before it reads their bodies.
//
// All its reads have the read concern snapshot, which waits for a transaction that is prepared on the outbox's
// shard. With majority, a later event of the key could overtake that transaction's.
func (q *queue) Fetch(ctx context.Context, scan idemoutbox.Scan) (idemoutbox.Page, error) {
	session, err := q.events.Database().Client().StartSession(options.Session().SetSnapshot(true))
	if err != nil {
		return idemoutbox.Page{}, q.wrapError("fetch", err)
	}
	defer session.EndSession(ctx)
	choose := q.chooseNew
	if scan.Retries {
		choose = q.chooseRetries
	}
	p := &page{Scan: scan, positions: map[int64]int{}, lanes: map[int64]int{}}
	var records []idemoutbox.Record
	err = q.events.timeout.Do(mongo.NewSessionContext(ctx, session), func(ctx context.Context) (err error) {
		if err = choose(ctx, p); err == nil && len(p.positions) > 0 {
			records, err = q.read(ctx, q.withSeqs(slices.Collect(maps.Keys(p.positions))), bySeq, len(p.positions))
		}
		return err
	})
	if err != nil {
		return idemoutbox.Page{}, q.wrapError("fetch", err)
	}
	for i := range records {
		records[i].Position = p.positions[records[i].Seq]
	}
	return idemoutbox.Page{Records: records, Next: p.next}, nil
}

// candidate is an event that may go into a page. All its fields are in the index byLane.
type candidate struct {
	Lane  int64          `bson:"lane"`
	Seq   bson.Timestamp `bson:"seq"`
	State string         `bson:"state"`
	Size  int64          `bson:"size"`
}

var onlyCandidates = bson.M{"$project": bson.M{"_id": 0, "lane": 1, "seq": 1, "state": 1, "size": 1}}

// page is the events of one Fetch, within the bounds of its scan.
type page struct {
	idemoutbox.Scan
	positions map[int64]int // in its lane, for the seq of each chosen event
	lanes     map[int64]int // how many events of each lane are chosen
	bytes     int64
	next      int64 // the lane, or the seq of a retry, after which the scan goes on; 0 at its end
}

func (p *page) add(c candidate) {
	p.positions[seqOf(c.Seq)] = p.lanes[c.Lane]
	p.lanes[c.Lane]++
	p.bytes += c.Size
}

// advance takes the first candidate of each lane if it has that state, and moves the scan to the place of the last.
// Fewer candidates than their query's limit end the scan.
func (p *page) advance(candidates []candidate, limit int, state string, place func(candidate) int64) {
	for i, c := range candidates {
		if c.State == state && p.lanes[c.Lane] == 0 {
			p.add(c)
		}
		if i+1 == limit || p.bytes >= int64(p.MaxBytes) {
			p.next = place(c)
			return
		}
	}
}

// chooseNew takes the heads of the next lanes. A failed event is the head of its lane, and so blocks it.
func (q *queue) chooseNew(ctx context.Context, p *page) error {
	limit := p.Limit
	if p.wantsRuns() && p.After > 0 { // the scan takes several pages, so each leaves room for the runs
		limit = (limit + 1) / 2
	}
	// Only in this form does the server seek from lane to lane. With a sort after the group, it would read all lanes.
	heads, err := aggregate[candidate](ctx, q.events, byLane, limit,
		bson.M{"$match": bson.M{"outbox": q.name, "lane": bson.M{"$gt": p.After}}},
		bson.M{"$sort": ascending("lane", "seq")},
		bson.M{"$group": bson.M{
			"_id": "$lane", "lane": bson.M{"$first": "$lane"},
			"seq": bson.M{"$first": "$seq"}, "state": bson.M{"$first": "$state"}, "size": bson.M{"$first": "$size"},
		}},
		bson.M{"$limit": limit})
	p.advance(heads, limit, pending, func(c candidate) int64 { return c.Lane })
	if err != nil || !p.wantsRuns() || len(p.positions) == p.Limit {
		return err
	}
	return q.chooseRuns(ctx, p)
}

// maxRuns keeps the server merging the lanes' ranges of the index. From 200 ranges, it would read and sort all.
// With more keys than this, one event of each makes a large enough batch.
const maxRuns = 100

func (p *page) wantsRuns() bool {
	return p.Focus != nil && p.Focus.Depth > 1 && len(p.Focus.Keys) > 0 && len(p.Focus.Keys) <= maxRuns
}

// chooseRuns fills the page with the first events of the focus's keys, wherever the scan stands.
func (q *queue) chooseRuns(ctx context.Context, p *page) error {
	open := make(map[int64]bool)
	for _, key := range p.Focus.Keys {
		open[sqloutbox.LaneOf(key)] = true
	}
	limit := min(p.Limit-len(p.positions)+len(open), len(open)*min(p.Focus.Depth, p.Limit))
	runs, err := aggregate[candidate](ctx, q.events, byLane, limit,
		bson.M{"$match": bson.M{"outbox": q.name, "lane": bson.M{"$in": slices.Collect(maps.Keys(open))}}},
		bson.M{"$sort": ascending("seq")}, bson.M{"$limit": limit}, onlyCandidates)
	for _, c := range runs {
		_, isHead := p.positions[seqOf(c.Seq)]
		fits := len(p.positions) < p.Limit && p.bytes+c.Size <= int64(p.MaxBytes) && p.lanes[c.Lane] < p.Focus.Depth
		switch {
		case isHead:
		case open[c.Lane] && fits && c.State == pending:
			p.add(c)
		default:
			open[c.Lane] = false // a run has no gap
		}
	}
	return err
}

// chooseRetries takes the next failed events whose backoff is over.
func (q *queue) chooseRetries(ctx context.Context, p *page) error {
	isDue := bson.M{"$lte": bson.A{"$retry_at", "$$NOW"}}
	due, err := aggregate[candidate](ctx, q.events, byFailed, p.Limit,
		bson.M{"$match": bson.M{"outbox": q.name, "state": retrying, "seq": bson.M{"$gt": timestampOf(p.After)}, "$expr": isDue}},
		bson.M{"$sort": ascending("seq")}, bson.M{"$limit": p.Limit}, onlyCandidates)
	p.advance(due, p.Limit, retrying, func(c candidate) int64 { return seqOf(c.Seq) })
	return err
}
