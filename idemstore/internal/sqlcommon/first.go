package sqlcommon

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

// DefaultWindow is how long a store remembers a message.
const DefaultWindow = 7 * 24 * time.Hour

// batchSize keeps a statement's ids under a megabyte, far from any server's packet limit.
const batchSize = 10_000

const idSize = len(idemstore.ID{})

// FirstBatch is used only by earlier releases of the stores.
func FirstBatch(consumer string, messages []idem.Identity, record func([]idemstore.ID) ([]idemstore.ID, error)) ([]bool, error) {
	batch := NewBatch(consumer, messages)
	if err := batch.Record(record); err != nil {
		return nil, err
	}
	return batch.First, nil
}

// NewBatch is used only by earlier releases of the stores.
func NewBatch(consumer string, messages []idem.Identity) *Batch {
	return Hashed.NewBatch(consumer, messages)
}

// Batch is the claims of many messages.
type Batch struct {
	First []bool // for each message, whether it is known to be new

	layout   Layout
	consumer string
	messages []idem.Identity
	rows     []idemstore.ID
	position map[idemstore.ID]int // of the first message with that hashed ID, or that key of a row
	lone     map[int]idemstore.ID // by position, the row that was written if the message's other row was not
}

// NewBatch returns a Batch in which only the messages without an id are new so far.
func (l Layout) NewBatch(consumer string, messages []idem.Identity) *Batch {
	b := &Batch{
		First: make([]bool, len(messages)), layout: l, consumer: consumer, messages: messages,
		rows:     make([]idemstore.ID, 0, len(messages)),
		position: make(map[idemstore.ID]int, len(messages)),
		lone:     make(map[int]idemstore.ID),
	}
	for i, message := range messages {
		if message.ID == "" {
			b.First[i] = true
			continue
		}
		id := idemstore.MessageID(consumer, message)
		if _, seen := b.position[id]; !seen {
			b.rows = l.appendRows(b.rows, id, consumer, message)
			b.position[id], b.position[b.rows[len(b.rows)-1]] = i, i
		}
	}
	sortKeys(b.rows)
	return b
}

// Len returns the number of rows.
func (b *Batch) Len() int { return len(b.rows) }

// Chunks returns the keys of the rows for each statement. It has each key once, and all transactions get
// theirs in the same order.
func (b *Batch) Chunks() iter.Seq[[]idemstore.ID] { return slices.Chunk(b.rows, batchSize) }

// Record passes each of the [Batch.Chunks] to write, which writes its rows in the order given, and returns
// the keys of the new ones.
func (b *Batch) Record(write func([]idemstore.ID) ([]idemstore.ID, error)) error {
	for chunk := range b.Chunks() {
		written, err := write(chunk)
		if err != nil {
			return err
		}
		if err := b.MarkNew(written); err != nil {
			return err
		}
	}
	return nil
}

// IsNew reports whether the batch has written the claim of that ID.
func (b *Batch) IsNew(id idemstore.ID) bool {
	i, ok := b.position[id]
	return ok && b.First[i]
}

// MarkNew records that a statement has written the rows with these keys.
func (b *Batch) MarkNew(written []idemstore.ID) error {
	for _, key := range written {
		i, ok := b.position[key]
		if !ok {
			return fmt.Errorf("the database returned the id %x, which is not in the batch", key)
		}
		if _, hasOther := b.lone[i]; b.layout == Both && !hasOther {
			b.lone[i] = key
			continue
		}
		delete(b.lone, i)
		b.First[i] = true
	}
	return nil
}

// SettleDuplicates follows the last chunk. It calls [CheckDuplicates] with count, unless all rows are
// ordered: those are never unfinished, and on MySQL the search would lock gaps.
//
// Then it removes the new rows of duplicates that had only one of their two. Otherwise the two rows would
// keep renewing each other, and the new one would lack the fingerprint.
func (b *Batch) SettleDuplicates(count func([]idemstore.ID) (int, error), remove func([]idemstore.ID) error) (err error) {
	if b.layout != Ordered {
		err = CheckDuplicates(b.consumer, b.messages, b.First, count)
	}
	if len(b.lone) == 0 || err != nil && !errors.Is(err, idemstore.ErrRunning) {
		return err
	}
	return cmp.Or(remove(slices.Collect(maps.Values(b.lone))), err)
}

// CheckDuplicates returns ErrRunning if a message that isn't first has an unfinished claim, such as
// one that ClaimFirst has left behind. Its work may never be done, so it must not be acked. count
// returns how many of its IDs have such a claim, and isn't called for a batch of new messages.
func CheckDuplicates(consumer string, messages []idem.Identity, first []bool, count func([]idemstore.ID) (int, error)) error {
	var ids []idemstore.ID
	for i, message := range messages {
		if !first[i] {
			ids = append(ids, idemstore.MessageID(consumer, message))
		}
	}
	for chunk := range slices.Chunk(ids, batchSize) {
		switch unfinished, err := count(chunk); {
		case err != nil:
			return err
		case unfinished > 0:
			return idemstore.ErrRunning
		}
	}
	return nil
}

// BatchClaimKeep is how long the claim of [NewBatchClaim] lasts: longer than any transaction should.
const BatchClaimKeep = time.Hour

// NewBatchClaim returns a claim for the transaction of a batch itself. With it, a batch is a Run like
// any other: the claim shows whether the work has ended the transaction, and whether a COMMIT without
// a response was made.
func NewBatchClaim() idemstore.Claim {
	unique := idemstore.NewToken()
	return idemstore.Claim{ID: idemstore.NewID("batch", string(unique[:]))}
}

// JoinIDs puts IDs one after another: unlike an array, every driver can send that.
func JoinIDs(ids []idemstore.ID) []byte {
	joined := make([]byte, 0, len(ids)*idSize)
	for _, id := range ids {
		joined = append(joined, id[:]...)
	}
	return joined
}

// SplitIDs undoes JoinIDs.
func SplitIDs(joined []byte) []idemstore.ID {
	ids := make([]idemstore.ID, len(joined)/idSize)
	for i := range ids {
		copy(ids[i][:], joined[i*idSize:])
	}
	return ids
}

// PostgresFirstBatch records the joined IDs $1 for $2 microseconds, and returns the new ones,
// joined.
const PostgresFirstBatch = `WITH written AS (
	INSERT INTO CLAIMS AS c (id, token, fingerprint, done, result, expires_at)
	SELECT substr($1::bytea, start, 32), '', '', true, NULL, (SELECT clock_timestamp() + $2::bigint * interval '1 microsecond')
	FROM generate_series(1, length($1::bytea), 32) start
	ON CONFLICT (id) DO UPDATE SET token = '', fingerprint = '', done = true, result = NULL, expires_at = excluded.expires_at
	WHERE c.expires_at <= clock_timestamp() RETURNING id)
	SELECT string_agg(id, '') FROM written`

// PostgresCountUnfinished counts the unfinished claims among the joined IDs $1. The subquery keeps
// the planner from scanning the table.
const PostgresCountUnfinished = `SELECT count((SELECT 1 FROM CLAIMS WHERE id = substr($1::bytea, start, 32) AND NOT done))
	FROM generate_series(1, length($1::bytea), 32) start`
