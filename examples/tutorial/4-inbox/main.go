// Step 4 of docs/tutorial.md: an inbox skips the duplicate after a restart too.
package main

import (
	"context"
	"fmt"

	"github.com/idem-go/idem/examples/tutorial/shop"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
)

func main() {
	ctx := context.Background()
	s := shop.Open(ctx)

	shop.Deliver(ctx, start(ctx, s), "order-1", "order-2")
	fmt.Println("-- restart --")
	shop.Deliver(ctx, start(ctx, s), "order-1")
	s.PrintCharges(ctx)
}

// start is what the service does when its process starts.
func start(ctx context.Context, s *shop.Shop) *shop.Receiver {
	store := sqlstore.New(s.DB, sqlstore.SQLite)
	shop.Check(store.Migrate(ctx))
	inbox := idemstore.Inbox(store.InSQLTx(nil), "billing", s.Charge, idemstore.WithInboxFingerprint(shop.Fingerprint))
	return &shop.Receiver{Handle: inbox}
}
