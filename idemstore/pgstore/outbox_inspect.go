package pgstore

import (
	"context"
	"iter"

	"github.com/idem-go/idem/idemoutbox"
)

var _ idemoutbox.Inspector = (*Outbox)(nil)

// Lease implements [idemoutbox.Inspector].
func (o *Outbox) Lease(ctx context.Context) (idemoutbox.Lease, error) { return o.table.Lease(ctx) }

// AllParked implements [idemoutbox.Inspector].
func (o *Outbox) AllParked(ctx context.Context) iter.Seq2[idemoutbox.Record, error] {
	return o.table.AllParked(ctx)
}

// AllFailing is [Outbox.AllParked] for the messages that have failed and that the relay retries,
// such as those for a topic that doesn't exist. In an outage, good messages are among them.
func (o *Outbox) AllFailing(ctx context.Context) iter.Seq2[idemoutbox.Record, error] {
	return o.table.AllFailing(ctx)
}

// DiscardFailing deletes failing messages for good, so that their keys go on, and returns how many of
// seqs were failing. An attempt that is under way may still publish such a message.
func (o *Outbox) DiscardFailing(ctx context.Context, seqs ...int64) (int64, error) {
	return o.table.DiscardFailing(ctx, seqs...)
}
