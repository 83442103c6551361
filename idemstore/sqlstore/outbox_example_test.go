package sqlstore_test

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"time"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore/sqlstore"
)

func ExampleNewOutbox() {
	ctx := context.Background()
	db, err := sql.Open("sqlite", ":memory:") // with a driver such as modernc.org/sqlite
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	db.SetMaxOpenConns(1)

	outbox := sqlstore.NewOutbox(db, sqlstore.SQLite, "billing")
	if err := outbox.Migrate(ctx); err != nil {
		log.Fatal(err)
	}

	// A service uses the NewPublisher of its broker's adapter.
	publisher := idemoutbox.PublisherFunc(func(_ context.Context, msgs []idemoutbox.Message) []error {
		for _, m := range msgs {
			fmt.Printf("%s %s: %s\n", m.Topic, m.Key, m.Body)
		}
		return make([]error, len(msgs))
	})
	relay := &idemoutbox.Relay{Store: outbox, Publisher: publisher, Drain: 5 * time.Second}
	relayCtx, stopRelay := context.WithCancel(context.WithoutCancel(ctx))
	relayed := make(chan error, 1)
	go func() { relayed <- relay.Run(relayCtx) }()

	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		log.Fatal(err)
	}
	if err := outbox.Enqueue(ctx, tx, idemoutbox.Message{Topic: "billed", Key: "c1", Body: []byte("500 cents")}); err != nil {
		log.Fatal(err)
	}
	if err := tx.Commit(); err != nil {
		log.Fatal(err)
	}

	stopRelay() // after all that enqueues
	if err := <-relayed; err != nil {
		log.Fatal(err)
	}
}
