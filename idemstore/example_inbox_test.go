package idemstore_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/inboxtest"
)

// Delivery stands for that of an adapter, such as idemamqp.Delivery.
type Delivery = inboxtest.Delivery

func ExampleInbox() {
	runner := &idemstore.ClaimFirst{Store: idemstore.NewMemory()} // in a service: InTx of a SQL store
	receiver := &idem.Receiver[*Delivery]{
		Handle: idemstore.Inbox(runner, "billing", func(_ context.Context, d *Delivery) error {
			fmt.Println("billing", d.ID)
			return nil
		}),
		Observe: func(_ context.Context, e idem.Event) { fmt.Println(e.Result) },
	}
	for range 2 {
		if err := receiver.Receive(context.Background(), &Delivery{ID: "m1"}); err != nil {
			log.Fatal(err)
		}
	}
	// Output:
	// billing m1
	// handled
	// skipped
}

func ExampleDo() {
	runner := &idemstore.ClaimFirst{Store: idemstore.NewMemory()} // in a service: InTx of a SQL store
	for _, id := range []string{"m1", "m1", "m2"} {
		ran, err := idemstore.Do(context.Background(), runner, "billing", idem.IDAt(id, "orders"), func(context.Context) error {
			return nil // write through this context, which has the transaction
		})
		fmt.Println(id, ran, err) // ack the message if err is nil
	}
	// Output:
	// m1 true <nil>
	// m1 false <nil>
	// m2 true <nil>
}

func ExampleOnce() {
	type Refund struct{ Number, Cents int }
	ctx, runner := context.Background(), &idemstore.ClaimFirst{Store: idemstore.NewMemory(), KeepFingerprint: true}
	customer, requestID, refunds := "ann", "request-1", 0
	createRefund := func(_ context.Context, cents int) (Refund, error) {
		refunds++
		return Refund{Number: refunds, Cents: cents}, nil
	}

	const keep = 7 * 24 * time.Hour // longer than any caller retries
	for range 2 {
		claim := idemstore.Claim{ID: idemstore.NewID("refund", customer, requestID), Fingerprint: idemstore.NewFingerprint(1, []byte("500"))}
		refund, err := idemstore.Once(ctx, runner, claim, keep, func(ctx context.Context) (Refund, error) {
			return createRefund(ctx, 500) // pass on this ctx: under InTx it has the transaction
		})
		fmt.Println(refund, err)
	}
	// Output:
	// {1 500} <nil>
	// {1 500} <nil>
}

// Find out whether a message was handled, and let it run again.
func ExampleMessageID() {
	ctx, store := context.Background(), idemstore.NewMemory()
	handle := idemstore.Inbox(&idemstore.ClaimFirst{Store: store}, "billing", func(_ context.Context, d *Delivery) error {
		fmt.Println("billing", d.ID)
		return nil
	})
	delivery := &Delivery{ID: "payment-17"}
	identity, _ := delivery.Identity() // from a log line: idem.IDAt(id, queue)
	_ = handle(ctx, delivery)

	id := idemstore.MessageID("billing", identity)
	rec, found, err := store.Lookup(ctx, id)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("handled:", found && rec.Done, "remembered for:", rec.Left.Round(time.Hour))

	if _, err := store.Forget(ctx, id); err != nil {
		log.Fatal(err)
	}
	_ = handle(ctx, delivery)
	// Output:
	// billing payment-17
	// handled: true remembered for: 168h0m0s
	// billing payment-17
}
