package idemsqs_test

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemsqs"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/idemoutbox"
)

const (
	queueURL = "https://sqs.eu-central-1.amazonaws.com/123456789012/orders"
	dlqURL   = "https://sqs.eu-central-1.amazonaws.com/123456789012/orders-dead" // for orders.fifo: orders-dead.fifo
)

func consume(ctx context.Context, config aws.Config, queueURL, dlqURL string, notify func(context.Context, *idemsqs.Delivery) error) error {
	guard, err := idem.NewGenerational() // for several replicas: idemstore.NewGuard
	if err != nil {
		return err
	}
	receiver := &idemsqs.Receiver{Guard: guard, Handle: notify, MaxAttempts: 10, Timeout: 10 * time.Second, Drain: 15 * time.Second}
	return idemsqs.Run(ctx, sqs.NewFromConfig(config), queueURL, receiver, 16, // until ctx ends
		idemsqs.WithIDFrom(idemid.First(idemid.Header("idem-id"), idemid.Header("event-id"))),
		idemsqs.WithDeadLetterQueue(dlqURL))
}

func notify(_ context.Context, d *idemsqs.Delivery) error {
	fmt.Println("notified of", aws.ToString(d.Msg().Body))
	return nil
}

func Example() {
	var config aws.Config // from LoadDefaultConfig of aws-sdk-go-v2/config
	if err := consume(context.Background(), config, queueURL, dlqURL, notify); err != nil {
		log.Print(err)
	}
}

func ExampleNewDelivery() {
	errTooEarly := errors.New("too early")
	handle := func(ctx context.Context, d *idemsqs.Delivery) error {
		return errors.Join(errTooEarly, d.Postpone(ctx, time.Hour))
	}

	d := idemsqs.NewDelivery("orders", types.Message{Body: aws.String("5 dollars")})
	err := handle(context.Background(), d)
	fmt.Println(err, d.Settled())
	// Output: too early Requeue
}

func ExampleRedrive() {
	var config aws.Config // from LoadDefaultConfig of aws-sdk-go-v2/config
	ctx, client := context.Background(), sqs.NewFromConfig(config)

	moved, err := idemsqs.Redrive(ctx, client, dlqURL, queueURL)
	fmt.Println(moved, err)
}

func ExampleNewPublisher() {
	var (
		config aws.Config       // from LoadDefaultConfig of aws-sdk-go-v2/config
		outbox idemoutbox.Store // from NewOutbox of pgstore or sqlstore
	)
	relay := &idemoutbox.Relay{Store: outbox, Publisher: idemsqs.NewPublisher(sqs.NewFromConfig(config)), Drain: 5 * time.Second}
	if err := relay.Run(context.Background()); err != nil {
		log.Print(err)
	}
}

func ExampleDeadLetters() {
	var client *sqs.Client // from sqs.NewFromConfig
	ctx := context.Background()

	letters := idemsqs.NewDeadLetters(client, dlqURL, queueURL)
	for letter, err := range letters.List(ctx, idemdlq.Filter{Limit: 10}) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(letter.ID, letter.MessageID, letter.Error)
	}
	moved, err := letters.Redrive(ctx, idemdlq.Filter{IDs: []string{"order-7"}}, nil)
	fmt.Println(moved, err)
}

func ExamplePublisher_WithHook() {
	var (
		client *sqs.Client      // from sqs.NewFromConfig
		outbox idemoutbox.Store // from NewOutbox of pgstore or sqlstore
	)
	publisher := idemsqs.NewPublisher(client).WithHook(
		func(_ context.Context, m idemoutbox.Message, out *types.SendMessageBatchRequestEntry) error {
			out.MessageBody = aws.String(base64.StdEncoding.EncodeToString(m.Body))
			return nil
		})
	relay := &idemoutbox.Relay{Store: outbox, Publisher: publisher, Drain: 5 * time.Second}
	if err := relay.Run(context.Background()); err != nil {
		log.Print(err)
	}
}
