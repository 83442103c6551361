// Step 2 of docs/tutorial.md: a guard skips the duplicate.
package main

import (
	"context"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/examples/tutorial/shop"
)

func main() {
	ctx := context.Background()
	s := shop.Open(ctx)

	guard, err := idem.NewGenerational()
	shop.Check(err)
	receiver := &shop.Receiver{Guard: guard, Handle: s.Charge}
	shop.Deliver(ctx, receiver, "order-1", "order-2", "order-1")
	s.PrintCharges(ctx)
}
