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
