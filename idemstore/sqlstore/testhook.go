package sqlstore

import (
	"context"

	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/sqlstore/internal/testhook"
)

func init() {
	testhook.Sweep = func(ctx context.Context, s idemstore.Store) (int64, error) { return s.(*Store).sweep(ctx) }
	testhook.Lookup = func(ctx context.Context, s idemstore.Store, tx any, id idemstore.ID) (*idemstore.Record, error) {
		return s.(*Store).lookup(ctx, tx.(Tx), id)
	}
}
