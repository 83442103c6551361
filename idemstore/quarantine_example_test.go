package idemstore_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
)

func ExampleQuarantine() {
	store := idemstore.NewMemory() // in a service: a store that outlives the process
	render := func(_ context.Context, d *Delivery) error {
		fmt.Println("rendering", d.ID) // which may run out of memory
		return nil
	}
	receiver := &idem.Receiver[*Delivery]{
		Handle:      idemstore.Quarantine(store, "invoices", render),
		MaxAttempts: 10,
		Timeout:     10 * time.Second,
		Drain:       15 * time.Second,
	}
	if err := receiver.Receive(context.Background(), &Delivery{ID: "m1"}); err != nil {
		log.Fatal(err)
	}
	// Output: rendering m1
}
