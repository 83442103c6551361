package sqloutbox

import (
	"context"
	"fmt"
	"slices"

	"github.com/idem-go/idem/idemoutbox"
)

const (
	isParked  = "outbox = @outbox AND state = 'parked'"
	isFailing = "outbox = @outbox AND state = 'retrying'"
)

// Stats implements idemoutbox.Admin.
func (t *Table) Stats(ctx context.Context) (idemoutbox.Stats, error) {
	const text = `SELECT backlog, parked, COALESCE({age}, 0) FROM (
		SELECT COUNT(*) AS backlog, COUNT(CASE WHEN state = 'parked' THEN 1 END) AS parked, MIN(created_at) AS created_at
		FROM {idem_outbox} WHERE outbox = @outbox AND {replan}) totals`
	rows, err := query(ctx, t, "stats", text, nil, func(row Row, stats *idemoutbox.Stats) error {
		var age int64
		err := row.Scan(&stats.Backlog, &stats.Parked, &age)
		stats.OldestAge = fromMicros(age)
		return err
	})
	if len(rows) == 0 {
		return idemoutbox.Stats{}, err
	}
	return rows[0], nil
}

// Parked implements idemoutbox.Admin.
func (t *Table) Parked(ctx context.Context, after int64, limit int) ([]idemoutbox.Record, error) {
	return t.list(ctx, isParked, after, limit)
}

// Failing is Parked for the messages that the relay retries.
func (t *Table) Failing(ctx context.Context, after int64, limit int) ([]idemoutbox.Record, error) {
	return t.list(ctx, isFailing, after, limit)
}

func (t *Table) list(ctx context.Context, condition string, after int64, limit int) ([]idemoutbox.Record, error) {
	seqs, err := t.listSeqs(ctx, condition, after, limit)
	if err != nil {
		return nil, err
	}
	return t.load(ctx, seqs)
}

func (t *Table) listSeqs(ctx context.Context, condition string, after int64, limit int) ([]int64, error) {
	const verb = "list messages"
	text := "SELECT seq FROM {idem_outbox} {by lane} WHERE " + condition + " AND seq > @after ORDER BY seq LIMIT @limit"
	if limit < 1 {
		return nil, t.wrapError(verb, fmt.Errorf("the limit is %d, but must be at least 1", limit))
	}
	return query(ctx, t, verb, text, params{"after": after, "limit": limit}, scanValue[int64])
}

// Retry implements idemoutbox.Admin.
func (t *Table) Retry(ctx context.Context, seqs ...int64) (int64, error) {
	const text = "UPDATE {idem_outbox} {by seq} SET state = 'retrying', retry_at = {now} WHERE {in seqs} AND " + isParked
	return t.execOnSeqs(ctx, "retry", text, seqs)
}

// Discard implements idemoutbox.Admin.
func (t *Table) Discard(ctx context.Context, seqs ...int64) (int64, error) {
	return t.execOnSeqs(ctx, "discard", "{delete} WHERE {in seqs} AND "+isParked, seqs)
}

// DiscardFailing is Discard for the messages that the relay retries.
func (t *Table) DiscardFailing(ctx context.Context, seqs ...int64) (int64, error) {
	return t.execOnSeqs(ctx, "discard", "{delete} WHERE {in seqs} AND "+isFailing, seqs)
}

// execOnSeqs runs text for any number of seqs, and returns the number of affected rows.
func (t *Table) execOnSeqs(ctx context.Context, verb, text string, seqs []int64) (total int64, err error) {
	for chunk := range slices.Chunk(seqs, t.dialect.maxSeqs) {
		n, err := t.exec(ctx, verb, text, params{"seqs": chunk})
		if err != nil {
			return total, err
		}
		total += n
	}
	return total, nil
}
