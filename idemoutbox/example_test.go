package idemoutbox_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemtest"
)

// The work enqueues an event in its transaction, and a relay publishes the event after the commit.
func Example() {
	db := idemtest.NewDB() // in a service, the InTx and the outbox of pgstore or sqlstore
	outbox := db.Outbox("billing")
	ctx, stop := context.WithCancel(context.Background())
	_, err := idemstore.Do(ctx, db, "billing", idem.IDAt("order-1-placed", "orders"), func(ctx context.Context) error {
		// eventID joins idemstore.IDFrom(ctx) and the name, as docs/outbox.md shows.
		event := idemoutbox.Message{ID: eventID(ctx, "billed"), Topic: "billed", Key: "ada", Body: []byte("order-1")}
		return outbox.Enqueuer().Enqueue(ctx, event)
	})
	if err != nil {
		log.Fatal(err)
	}

	// In a service, the publisher comes from an adapter's NewPublisher.
	publisher := idemoutbox.PublisherFunc(func(_ context.Context, msgs []idemoutbox.Message) []error {
		for _, m := range msgs {
			fmt.Printf("%s: %s\n", m.Topic, m.Body)
		}
		return make([]error, len(msgs))
	})
	relay := &idemoutbox.Relay{Store: outbox, Publisher: publisher, Drain: 5 * time.Second}
	stop() // so Run only drains; a service calls Run in a goroutine, and stops it after its handlers
	if err := relay.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: billed: order-1
}

// A publisher marks only what no retry can mend. The relay retries every other error.
func ExamplePermanent() {
	const limit = 8
	publisher := idemoutbox.PublisherFunc(func(_ context.Context, msgs []idemoutbox.Message) []error {
		errs := make([]error, len(msgs))
		for i, m := range msgs {
			if len(m.Body) > limit {
				errs[i] = idemoutbox.Permanent(fmt.Errorf("the body has %d bytes; the limit is %d", len(m.Body), limit))
				continue
			}
			fmt.Printf("sent %s\n", m.Body)
		}
		return errs
	})

	errs := publisher.Publish(context.Background(), []idemoutbox.Message{{Body: []byte("short")}, {Body: []byte("far too long")}})
	fmt.Println(idemoutbox.IsPermanent(errs[1]), errs[1])
	// Output:
	// sent short
	// true the body has 12 bytes; the limit is 8
}

// eventID returns an id that stays the same if the message is replayed after a restore, so that
// the next service skips the repeated event. Each event of a message needs its own name.
// If tenants can use the same message ids, put the tenant into the name.
func eventID(ctx context.Context, name string) string {
	if id := idemstore.IDFrom(ctx); id != "" {
		return id + "-" + name
	}
	return "" // as in a batch: Enqueue makes a random id
}
