// Step 3 of docs/tutorial.md: after a restart the guard is empty.
package main

import (
	"context"
	"fmt"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/examples/tutorial/shop"
)

func main() {
	ctx := context.Background()
	s := shop.Open(ctx)

	shop.Deliver(ctx, start(s), "order-1", "order-2")
	fmt.Println("-- restart --")
	shop.Deliver(ctx, start(s), "order-1")
	s.PrintCharges(ctx)
}

// start is what the service does when its process starts.
func start(s *shop.Shop) *shop.Receiver {
	guard, err := idem.NewGenerational()
	shop.Check(err)
	return &shop.Receiver{Guard: guard, Handle: s.Charge}
}
