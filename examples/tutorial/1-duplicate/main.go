// Step 1 of docs/tutorial.md: a duplicate is charged again.
package main

import (
	"context"

	"github.com/idem-go/idem/examples/tutorial/shop"
)

func main() {
	ctx := context.Background()
	s := shop.Open(ctx)

	receiver := &shop.Receiver{Handle: s.Charge}
	shop.Deliver(ctx, receiver, "order-1", "order-2", "order-1")
	s.PrintCharges(ctx)
}
