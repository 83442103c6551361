package idemkafka_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemkafka"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemoutbox"
)

func Example() {
	cluster, err := kfake.NewCluster(kfake.SeedTopics(1, "orders", "orders.dead"))
	check(err)
	defer cluster.Close()
	broker := cluster.ListenAddrs()[0]
	produce(broker, "order 1", "order 2", "order 1", "nonsense", "order 3")
	ctx, stop := context.WithCancel(context.Background())
	attempts := 0
	notify := func(_ context.Context, d *idemkafka.Delivery) error {
		order := string(d.Record().Value)
		if attempts++; order == "order 2" && attempts == 2 {
			return idem.Transient(errors.New("the mail server is down"))
		}
		if order == "nonsense" {
			return idem.WithOutcome(errors.New("not an order"), idem.Reject)
		}
		fmt.Println("notified of", order)
		if order == "order 3" {
			stop()
		}
		return nil
	}

	check(consume(ctx, broker, notify))

	client, err := kgo.NewClient(kgo.SeedBrokers(broker))
	check(err)
	defer client.Close()
	for letter, err := range idemkafka.NewDeadLetters(client, "orders.dead", "orders").List(context.Background(), idemdlq.Filter{}) {
		check(err)
		fmt.Println("dead letter:", string(letter.Body))
	}
	// Output:
	// notified of order 1
	// notified of order 2
	// notified of order 3
	// dead letter: nonsense
}

type handler = func(context.Context, *idemkafka.Delivery) error

func consume(ctx context.Context, broker string, notify handler) error {
	guard, err := idem.NewGenerational() // for several replicas: idemstore.NewGuard
	if err != nil {
		return err
	}
	receiver := &idemkafka.Receiver{
		Guard:       guard,
		Handle:      notify, // returns idem.Transient(err) while a dependency is down
		Group:       idemkafka.ByKey,
		MaxAttempts: 10,
		Timeout:     10 * time.Second,
		Drain:       15 * time.Second,
	}
	clientOpts := []kgo.Opt{kgo.SeedBrokers(broker), kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders")}
	return idemkafka.Run(ctx, clientOpts, receiver, 64,
		idemkafka.WithIDFrom(idemid.Header("id")), idemkafka.WithDeadLetterTopic("orders.dead"))
}

// A program that also produces with its client makes that itself.
func ExampleNew() {
	cluster, err := kfake.NewCluster(kfake.SeedTopics(1, "orders", "orders.dead"))
	check(err)
	defer cluster.Close()
	broker := cluster.ListenAddrs()[0]
	produce(broker, "order 1")
	ctx, stop := context.WithCancel(context.Background())
	receiver := &idemkafka.Receiver{Handle: func(_ context.Context, d *idemkafka.Delivery) error {
		fmt.Println(d, "for", d.ConsumerGroup())
		stop()
		return nil
	}}
	clientOpts := []kgo.Opt{kgo.SeedBrokers(broker), kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders")}

	source, err := idemkafka.New(idemkafka.HeaderID("id"), idemkafka.WithDeadLetterTopic("orders.dead"))
	check(err)
	client, err := kgo.NewClient(append(clientOpts, source.Opts()...)...) // the source's options last
	check(err)
	defer client.Close() // after Consume: it commits what is settled
	check(receiver.Consume(ctx, 64, source.Next))
	// Output: orders/0@0 for billing
}

func ExampleNewDelivery() {
	ctx := context.Background()
	charge := func(ctx context.Context, d *idemkafka.Delivery) error {
		if d.String() == os.Getenv("POISON_RECORD") { // such as orders/0@17
			return idem.WithOutcome(errors.New("it kills the process"), idem.Reject)
		}
		if len(d.Msg().Value) == 0 {
			return d.Reject(ctx, errors.New("an empty order"))
		}
		return nil
	}

	d := idemkafka.NewDelivery(&kgo.Record{Topic: "orders", Key: []byte("customer")})
	err := charge(ctx, d)
	fmt.Println(d.Settled(), err)
	// Output: Reject <nil>
}

func ExampleDeadLetters() {
	ctx := context.Background()
	cluster, err := kfake.NewCluster(kfake.SeedTopics(1, "orders", "orders.dead"))
	check(err)
	defer cluster.Close()
	client, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...))
	check(err)
	defer client.Close()
	check(client.ProduceSync(ctx, &kgo.Record{Topic: "orders.dead", Value: []byte("order 1")}).FirstErr())

	letters := idemkafka.NewDeadLetters(client, "orders.dead", "orders")
	for letter, err := range letters.List(ctx, idemdlq.Filter{}) {
		check(err)
		fmt.Println(letter.ID, string(letter.Body))
	}
	moved, err := letters.Redrive(ctx, idemdlq.Filter{Limit: 10}, nil)
	fmt.Println(moved, err)
	// Output:
	// 0@0 order 1
	// 1 <nil>
}

func ExampleNewPublisher() {
	cluster, err := kfake.NewCluster(kfake.SeedTopics(1, "billed"))
	check(err)
	defer cluster.Close()
	client, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...))
	check(err)
	defer client.Close()

	publisher := idemkafka.NewPublisher(client) // for idemoutbox.Relay
	publisher.WithHook(func(_ context.Context, m idemoutbox.Message, out *kgo.Record) error {
		out.Headers = append(out.Headers, kgo.RecordHeader{Key: "id", Value: []byte(m.ID)})
		return nil
	})
	fmt.Println(publisher.Publish(context.Background(), []idemoutbox.Message{{ID: "bill 1", Topic: "billed", Key: "customer"}}))
	// Output: [<nil>]
}

// produce writes orders of one customer.
func produce(broker string, orders ...string) {
	client, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.DefaultProduceTopic("orders"))
	check(err)
	defer client.Close()
	for _, order := range orders {
		check(client.ProduceSync(context.Background(), &kgo.Record{
			Key: []byte("customer"), Value: []byte(order), Headers: []kgo.RecordHeader{{Key: "id", Value: []byte(order)}},
		}).FirstErr())
	}
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}
