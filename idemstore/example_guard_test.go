package idemstore_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

// The queue and the id of a log line lead to the message's claim.
func ExampleGuardID() {
	ctx, store := context.Background(), idemstore.NewMemory()
	guard, err := idemstore.NewGuard(store, "billing")
	if err != nil {
		log.Fatal(err)
	}
	_, _ = idem.Do(ctx, guard, idem.IDAt("order-17-placed", "orders"), func(context.Context) error { return nil })

	claim, found, err := store.Lookup(ctx, idemstore.GuardID("billing", idem.IDAt("order-17-placed", "orders")))
	fmt.Println(found, claim.Done, claim.Left.Round(time.Minute), err)
	// Output: true true 1h0m0s <nil>
}
