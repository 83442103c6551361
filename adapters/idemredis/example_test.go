package idemredis_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemredis"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemoutbox"
)

func consume(ctx context.Context, rdb redis.UniversalClient, stream string, notify func(context.Context, *idemredis.Delivery) error) error {
	guard, err := idem.NewGenerational() // for several replicas: idemstore.NewGuard
	if err != nil {
		return err
	}
	receiver := &idemredis.Receiver{Guard: guard, Handle: notify, MaxAttempts: 10, Timeout: 10 * time.Second, Drain: 15 * time.Second}
	return idemredis.Run(ctx, rdb, stream, "billing", receiver, 16,
		idemredis.WithIDFrom(idemid.First(idemid.Header("idem-id"), idemid.Header("event_id"))),
		idemredis.WithDeadLetterStream(stream+":dead"))
}

func notify(_ context.Context, d *idemredis.Delivery) error {
	fmt.Println("notified of", d.Msg().Values["order"])
	return nil
}

func Example() {
	rdb := redis.NewClient(&redis.Options{Addr: "127.0.0.1:6379", ContextTimeoutEnabled: true})
	if err := consume(context.Background(), rdb, "orders", notify); err != nil {
		log.Print(err)
	}
}

func ExampleNewDelivery() {
	d := idemredis.NewDelivery("orders", "billing", redis.XMessage{ID: "1-0", Values: map[string]any{"order": "7"}})
	receiver := &idemredis.Receiver{Handle: notify}
	err := receiver.Receive(context.Background(), d)
	fmt.Println(d.Settled(), err)
	// Output:
	// notified of 7
	// Ack <nil>
}

func ExampleDeadLetters() {
	ctx, rdb := context.Background(), redis.NewClient(&redis.Options{Addr: "127.0.0.1:6379", ContextTimeoutEnabled: true})

	letters := idemredis.NewDeadLetters(rdb, "orders:dead", "orders")
	for letter, err := range letters.List(ctx, idemdlq.Filter{Limit: 20}) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(letter.ID, letter.Origin, letter.Error)
	}

	filter := idemdlq.Filter{Origin: "orders/billing", Limit: 100}
	moved, err := letters.Redrive(ctx, filter, func(letter idemdlq.Letter) {
		fmt.Println("moved", letter.ID)
	})
	fmt.Println(moved, err)
}

func ExamplePublisher_WithHook() {
	rdb := redis.NewClient(&redis.Options{Addr: "127.0.0.1:6379", ContextTimeoutEnabled: true})

	publisher := idemredis.NewPublisher(rdb).WithHook(func(_ context.Context, m idemoutbox.Message, out *redis.XAddArgs) error {
		out.Values = []string{"event_id", m.ID, "payload", string(m.Body)}
		return nil
	})
	fmt.Println(publisher.Publish(context.Background(), []idemoutbox.Message{{ID: "1", Topic: "orders", Body: []byte("{}")}}))
}
