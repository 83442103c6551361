package idemotel_test

import (
	"context"
	"errors"
	"log"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemotel"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
)

func Example() {
	ctx := context.Background()
	guard, err := idem.NewGenerational()
	if err != nil {
		log.Fatal(err)
	}
	// With an adapter, this is an idemamqp.Receiver, say.
	receiver := &idem.Receiver[idem.Delivery]{Guard: guard}
	handle := func(context.Context, idem.Delivery) error { return nil }

	receiver.Handle = idemotel.Trace(handle) // a span for each run, in the publisher's trace
	receiver.Observe = idemotel.Observe()    // what became of each message, and how long it took
	err = errors.Join(
		idemotel.WatchReceiver(ctx, "orders", receiver), // its Status, until ctx ends
		idemotel.Watch("orders", guard),                 // if it has a guard
	)
	if err != nil {
		log.Fatal(err)
	}
}

// Trace goes around the inbox, so that the span includes the commit.
func ExampleTrace() {
	runner := idemtest.NewDB() // in a service, the InTx of your store
	receiver := new(idem.Receiver[idem.Delivery])
	handle := func(context.Context, idem.Delivery) error { return nil }

	receiver.Handle = idemotel.Trace(idemstore.Inbox(runner, "billing", handle))
}
