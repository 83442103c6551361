// Package testhook lets the integration tests, which are another module, start what sqlstore
// otherwise starts at random.
package testhook

import (
	"context"

	"github.com/idem-go/idem/idemstore"
)

// Sweep deletes some expired claims of a *sqlstore.Store. Package sqlstore sets it.
var Sweep func(context.Context, idemstore.Store) (deleted int64, err error)
