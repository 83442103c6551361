package pgstore

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/errkind"
	"github.com/idem-go/idem/idemstore/internal/sqlcommon"
)

var _ idemstore.BatchRunner = (*inTx)(nil)

var errNestedBatch = errkind.New(idem.ErrInvalidOption, "pgstore: a batch can't run inside another transaction on its pool")

// RunBatch implements [idemstore.BatchRunner].
func (r *inTx) RunBatch(ctx context.Context, consumer string, messages []idem.Identity, keep time.Duration, work func(context.Context, []bool) error) error {
	if err := r.checkRun(ctx, keep); err != nil {
		return err
	}
	if transactionOn(ctx, r.pool) != nil {
		return errNestedBatch
	}
	claim := sqlcommon.NewBatchClaim()
	claim.Token = idemstore.NewToken()
	batch := &batchClaims{Batch: r.layout.NewBatch(consumer, messages), keep: keep}
	t := &transaction{claim: claim, rows: r.layout.BatchRows(claim.ID), batch: batch}
	_, err := r.run(ctx, t, sqlcommon.BatchClaimKeep, func(ctx context.Context) ([]byte, error) {
		return nil, work(ctx, batch.First)
	})
	if err == nil {
		r.sweeper.Wrote(batch.Len())
	}
	return err
}

// batchClaims are the claims of a batch's messages. They share the round trip of BEGIN.
type batchClaims struct {
	*sqlcommon.Batch
	keep time.Duration
}

func (c *batchClaims) queue(b *pgx.Batch, firstBatch string) {
	for ids := range c.Chunks() {
		b.Queue(firstBatch, sqlcommon.JoinIDs(ids), c.keep.Microseconds()).QueryRow(func(row pgx.Row) error {
			var written []byte
			if err := row.Scan(&written); err != nil {
				return err
			}
			return c.MarkNew(sqlcommon.SplitIDs(written))
		})
	}
}
