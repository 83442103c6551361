package idemwatermill_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"
	"github.com/ThreeDotsLabs/watermill/pubsub/gochannel"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemwatermill"
)

// An order that is published twice causes one notification.
func Example() {
	pubsub := gochannel.NewGoChannel(gochannel.Config{BlockPublishUntilSubscriberAck: true}, nil)
	router, err := message.NewRouter(message.RouterConfig{}, nil)
	check(err)

	guard, err := idem.NewGenerational() // for several replicas: idemstore.NewGuard
	check(err)
	receiver := &idemwatermill.Receiver{Guard: guard, Timeout: 20 * time.Second, MaxAttempts: 10}
	once, err := idemwatermill.New(receiver, func(msg *message.Message) string { return msg.Metadata.Get("event_id") })
	check(err)
	// On a broker, create the poison queue first, as the README does for RabbitMQ.
	poison, err := middleware.PoisonQueue(pubsub, "poison")
	check(err)
	router.AddMiddleware(poison, once) // in this order

	router.AddConsumerHandler("billing", "orders", pubsub, func(msg *message.Message) error {
		fmt.Println("notified of", msg.Metadata.Get("event_id"))
		return nil
	})
	go func() { check(router.Run(context.Background())) }()
	<-router.Running()

	for _, id := range []string{"event-1", "event-1", "event-2"} {
		msg := message.NewMessage("", nil)
		msg.Metadata.Set("event_id", id)
		check(pubsub.Publish("orders", msg))
	}
	check(router.Close())
	// Output:
	// notified of event-1
	// notified of event-2
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}
