package sqloutbox

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/idem-go/idem/idemoutbox"
)

// The index doesn't have failed messages in the order of seq, so each page reads all their entries.
// Hence the pages of seqs are long. The messages themselves may be large, and come a few at a time.
const (
	seqsPerPage    = 100_000
	recordsPerLoad = 100
)

// AllParked implements idemoutbox.Inspector.
func (t *Table) AllParked(ctx context.Context) iter.Seq2[idemoutbox.Record, error] {
	return t.all(ctx, isParked)
}

// AllFailing is AllParked for the messages that the relay retries.
func (t *Table) AllFailing(ctx context.Context) iter.Seq2[idemoutbox.Record, error] {
	return t.all(ctx, isFailing)
}

func (t *Table) all(ctx context.Context, condition string) iter.Seq2[idemoutbox.Record, error] {
	return func(yield func(idemoutbox.Record, error) bool) {
		if err := t.visit(ctx, condition, func(rec idemoutbox.Record) bool { return yield(rec, nil) }); err != nil {
			yield(idemoutbox.Record{}, err)
		}
	}
}

func (t *Table) visit(ctx context.Context, condition string, visit func(idemoutbox.Record) (more bool)) error {
	for after := int64(0); ; {
		seqs, err := t.listSeqs(ctx, condition, after, cmp.Or(t.dialect.maxRows, seqsPerPage))
		if len(seqs) == 0 {
			return err
		}
		for chunk := range slices.Chunk(seqs, recordsPerLoad) {
			records, err := t.load(ctx, chunk)
			if err != nil {
				return err
			}
			for _, rec := range records {
				if !visit(rec) {
					return nil
				}
			}
		}
		after = seqs[len(seqs)-1]
	}
}

// Lease implements idemoutbox.Inspector.
func (t *Table) Lease(ctx context.Context) (idemoutbox.Lease, error) {
	const text = `SELECT token <> '', {age} FROM (
		SELECT token, expires_at AS created_at FROM {idem_outbox_leases} WHERE outbox = @outbox) lease`
	leases, err := query(ctx, t, "read the lease", text, nil, func(row Row, lease *idemoutbox.Lease) error {
		var hasHolder bool
		var sinceEnd int64
		err := row.Scan(&hasHolder, &sinceEnd)
		if !hasHolder {
			sinceEnd = max(sinceEnd, 0) // the clock may have been set back since the release
		}
		*lease = idemoutbox.Lease{Taken: true, Left: -time.Duration(sinceEnd) * time.Microsecond}
		return err
	})
	if len(leases) == 0 {
		return idemoutbox.Lease{}, err
	}
	return leases[0], nil
}

// HasIndex reports whether idem_outbox has the index idem_outbox_lanes.
func (t *Table) HasIndex(ctx context.Context) (bool, error) {
	return t.exists(ctx, t.dialect.findIndex, params{"schema": t.schema, "table": t.qualify("idem_outbox")})
}

// The faults that CheckIndex finds.
var (
	ErrNoIndex      = errors.New("idem_outbox lacks the index idem_outbox_lanes (outbox, state, lane, seq)")
	ErrInvalidIndex = errors.New("the index idem_outbox_lanes is invalid; unless it is being built, REINDEX INDEX CONCURRENTLY mends it")
)

// CheckIndex returns an error unless idem_outbox has a usable index idem_outbox_lanes.
func (t *Table) CheckIndex(ctx context.Context) error {
	if usable, err := t.HasIndex(ctx); usable || err != nil {
		return err
	}
	if t.dialect == PostgreSQL {
		if invalid, err := t.exists(ctx, postgresFindIndex, params{"table": t.qualify("idem_outbox")}); invalid || err != nil {
			return cmp.Or(err, t.wrapError("migrate", ErrInvalidIndex))
		}
	}
	return t.wrapError("migrate", ErrNoIndex)
}
