// Step 5 of docs/tutorial.md: an outbox keeps an event through a restart.
package main

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/idem-go/idem/examples/tutorial/shop"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
)

func main() {
	slog.SetLogLoggerLevel(slog.LevelWarn) // hides the relay's note that it has started
	ctx := context.Background()
	s := shop.Open(ctx)

	receiver, _ := start(ctx, s) // this process dies before its relay runs
	shop.Deliver(ctx, receiver, "order-1")
	fmt.Println("-- restart --")
	receiver, outbox := start(ctx, s)

	var published strings.Builder // stands in for a broker
	publisher := idemoutbox.PublisherFunc(func(_ context.Context, events []idemoutbox.Message) []error {
		for _, event := range events {
			fmt.Fprintf(&published, "published to %s: %s\n", event.Topic, event.Body)
		}
		return make([]error, len(events)) // each is confirmed
	})
	relay := &idemoutbox.Relay{Store: outbox, Publisher: publisher, Drain: 5 * time.Second}
	relayCtx, stopRelay := context.WithCancel(context.WithoutCancel(ctx))
	relayed := make(chan error, 1)
	go func() { relayed <- relay.Run(relayCtx) }()

	shop.Deliver(ctx, receiver, "order-1")

	stopRelay() // after the last handler
	shop.Check(<-relayed)
	fmt.Print(published.String())
	s.PrintCharges(ctx)
}

// start is what the service does when its process starts.
func start(ctx context.Context, s *shop.Shop) (*shop.Receiver, *sqlstore.Outbox) {
	store := sqlstore.New(s.DB, sqlstore.SQLite)
	shop.Check(store.Migrate(ctx))
	outbox := sqlstore.NewOutbox(s.DB, sqlstore.SQLite, "billing")
	shop.Check(outbox.Migrate(ctx))

	handle := func(ctx context.Context, d *shop.Delivery) error {
		if err := s.Charge(ctx, d); err != nil {
			return err
		}
		event := idemoutbox.Message{ID: eventID(ctx, "paid"), Topic: "paid", Body: []byte(d.Msg().Order)}
		return outbox.Enqueuer(s.DB).Enqueue(ctx, event)
	}
	inbox := idemstore.Inbox(store.InSQLTx(nil), "billing", handle, idemstore.WithInboxFingerprint(shop.Fingerprint))
	return &shop.Receiver{Handle: inbox}, outbox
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
