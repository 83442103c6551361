package idemamqp_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemoutbox"
	amqp "github.com/rabbitmq/amqp091-go"
)

func dial() (*amqp.Connection, error) { return amqp.Dial(os.Getenv("AMQP_URL")) }

func consume(ctx context.Context, queue string, handle func(context.Context, *idemamqp.Delivery) error) error {
	guard, err := idem.NewGenerational() // for several replicas: idemstore.NewGuard
	if err != nil {
		return err
	}
	receiver := &idemamqp.Receiver{Guard: guard, Handle: handle, MaxAttempts: 10, Timeout: 10 * time.Second, Drain: 15 * time.Second}
	return idemamqp.Run(ctx, dial, queue, receiver, 16, idemamqp.WithDeclare()) // until ctx ends
}

func handle(ctx context.Context, d *idemamqp.Delivery) error {
	err := notify(ctx, d.Msg().Body)
	if errors.Is(err, errProviderDown) {
		return idem.Transient(err) // an outage uses up no attempts
	}
	return err
}

var errProviderDown = errors.New("the mail provider is down")

func notify(_ context.Context, order []byte) error {
	fmt.Printf("notified of %s\n", order)
	return nil
}

func Example() {
	if err := consume(context.Background(), "orders", handle); err != nil {
		log.Print(err)
	}
}

// A handler can be tested without a broker.
func ExampleNewDelivery() {
	d := idemamqp.NewDelivery("orders", amqp.Delivery{MessageId: "order-17-paid", Body: []byte("order 17")})
	err := handle(context.Background(), d)
	fmt.Println(err, d.Settled())
	// Output:
	// notified of order 17
	// <nil> Unsettled
}

func ExampleRedrive() {
	ctx := context.Background()
	moved, err := idemamqp.Redrive(ctx, dial, "orders.dead", "orders")
	fmt.Println(moved, err)
}

func ExampleNewPublisher() {
	publisher := idemamqp.NewPublisher(dial, "events") // for idemoutbox.Relay
	defer publisher.Close()

	msg := idemoutbox.Message{ID: "order-17-paid", Topic: "order.paid", Body: []byte("order 17")}
	fmt.Println(publisher.Publish(context.Background(), []idemoutbox.Message{msg}))
}

func ExampleNewDeadLetters() {
	ctx := context.Background()
	dead := idemamqp.NewDeadLetters(dial, "orders.dead", "orders")
	for letter, err := range dead.List(ctx, idemdlq.Filter{Limit: 20}) {
		fmt.Println(letter.ID, letter.Error, err)
	}
	moved, err := dead.Redrive(ctx, idemdlq.Filter{IDs: []string{"order-17-paid"}}, nil)
	fmt.Println(moved, err)
}

func ExamplePublisher_WithHook() {
	publisher := idemamqp.NewPublisher(dial, "events").WithHook(
		func(_ context.Context, m idemoutbox.Message, out *idemamqp.Publishing) error {
			out.Type, out.AppId = m.Headers["type"], "billing"
			return nil
		})
	defer publisher.Close()
}
