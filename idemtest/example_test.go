package idemtest_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
)

// The event of a handler that fails is rolled back, and a duplicate adds none.
func ExampleDB() {
	db := idemtest.NewDB()
	outbox := db.Outbox("billing")
	events := outbox.Enqueuer()
	handle := idemstore.Inbox(db, "billing", func(ctx context.Context, d *idem.AutoAck[int]) error {
		if err := events.Enqueue(ctx, idemoutbox.Message{Topic: "billed", Body: fmt.Append(nil, d.Msg())}); err != nil {
			return err
		}
		if d.Msg() < 0 {
			return errors.New("the amount is negative")
		}
		return nil
	})

	ctx := context.Background()
	fmt.Println(handle(ctx, idemtest.NewDelivery("order-1", -1)))
	fmt.Println(handle(ctx, idemtest.NewDelivery("order-2", 500)))
	fmt.Println(handle(ctx, idemtest.NewDelivery("order-2", 500)))
	for _, m := range outbox.Messages() {
		fmt.Printf("%s: %s\n", m.Topic, m.Body)
	}
	// Output:
	// the amount is negative
	// <nil>
	// idem: the message was handled before
	// billed: 500
}

// A fake of a table takes part in the transaction.
func ExampleAfterCommit() {
	var bills []int
	handle := idemstore.Inbox(idemtest.NewDB(), "billing", func(ctx context.Context, d *idem.AutoAck[int]) error {
		idemtest.AfterCommit(ctx, func(context.Context) { bills = append(bills, d.Msg()) })
		if d.Msg() < 0 {
			return errors.New("the amount is negative")
		}
		return nil
	})

	_ = handle(context.Background(), idemtest.NewDelivery("order-1", -1))
	_ = handle(context.Background(), idemtest.NewDelivery("order-2", 500))
	fmt.Println(bills)
	// Output: [500]
}
