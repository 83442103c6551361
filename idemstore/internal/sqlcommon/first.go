package sqlcommon

import (
	"bytes"
	"fmt"
	"iter"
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

// FirstBatch reports for each message whether it is new. record gets each of the [Batch.Chunks],
// writes its claims in the order given, and returns the IDs of the new ones.
func FirstBatch(consumer string, messages []idem.Identity, record func([]idemstore.ID) ([]idemstore.ID, error)) ([]bool, error) {
	batch := NewBatch(consumer, messages)
	for chunk := range batch.Chunks() {
		written, err := record(chunk)
		if err != nil {
			return nil, err
		}
		if err := batch.MarkNew(written); err != nil {
			return nil, err
		}
	}
	return batch.First, nil
}

// Batch is the claims of many messages.
type Batch struct {
	First []bool // for each message, whether it is known to be new

	ids      []idemstore.ID
	position map[idemstore.ID]int // of the first message with that ID
}

// NewBatch returns a Batch in which only the messages without an id are new so far.
func NewBatch(consumer string, messages []idem.Identity) *Batch {
	b := &Batch{
		First:    make([]bool, len(messages)),
		ids:      make([]idemstore.ID, 0, len(messages)),
		position: make(map[idemstore.ID]int, len(messages)),
	}
	for i, message := range messages {
		if message.ID == "" {
			b.First[i] = true
			continue
		}
		id := idemstore.MessageID(consumer, message)
		if _, seen := b.position[id]; !seen {
			b.position[id] = i
			b.ids = append(b.ids, id)
		}
	}
	slices.SortFunc(b.ids, func(a, b idemstore.ID) int { return bytes.Compare(a[:], b[:]) })
	return b
}

// Chunks returns the IDs for each statement. It has each ID once, and all transactions get theirs in
// the same order, so that overlapping batches don't deadlock.
func (b *Batch) Chunks() iter.Seq[[]idemstore.ID] { return slices.Chunk(b.ids, batchSize) }

// IsNew reports whether the batch has written the claim of that ID.
func (b *Batch) IsNew(id idemstore.ID) bool {
	i, ok := b.position[id]
	return ok && b.First[i]
}

// MarkNew records that a statement has written the claims of these IDs.
func (b *Batch) MarkNew(written []idemstore.ID) error {
	for _, id := range written {
		i, ok := b.position[id]
		if !ok {
			return fmt.Errorf("the database returned the id %x, which is not in the batch", id)
		}
		b.First[i] = true
	}
	return nil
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
