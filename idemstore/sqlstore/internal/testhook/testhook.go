// Package testhook lets the integration tests, which are another module, reach what sqlstore's API
// doesn't. Package sqlstore sets the variables, so they can't name its types.
package testhook

import (
	"context"

	"github.com/idem-go/idem/idemstore"
)

// Sweep deletes some expired claims of a *sqlstore.Store.
var Sweep func(context.Context, idemstore.Store) (deleted int64, err error)

// Lookup reads a claim of a *sqlstore.Store through a sqlstore.Tx.
var Lookup func(ctx context.Context, s idemstore.Store, tx any, id idemstore.ID) (*idemstore.Record, error)
