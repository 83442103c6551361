package main

import (
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/redisstore"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/redis/go-redis/v9"
)

// The consumer at its shortest.
func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client := redis.NewClient(&redis.Options{Addr: os.Getenv("REDIS_ADDR"), ContextTimeoutEnabled: true})
	if err := consumeAsInREADME(ctx, client, "orders", charge); err != nil {
		log.Print(err)
	}
}

// consumeAsInREADME is what README.md prints. Its test is in readme_test.go.
func consumeAsInREADME(ctx context.Context, client *redis.Client, queue string, charge func(ctx context.Context, order, key string) error) error {
	guard, err := idemstore.NewGuard(redisstore.New(client), "billing", idemstore.FailClosed())
	if err != nil {
		return err
	}
	receiver := &idemamqp.Receiver{
		Guard:       guard, // shared by all replicas
		MaxAttempts: 5,     // then the message goes to the dead-letter queue
		Timeout:     10 * time.Second,
		Drain:       15 * time.Second,
		Handle: func(ctx context.Context, d *idemamqp.Delivery) error {
			err := charge(ctx, string(d.Msg().Body), d.Msg().MessageId)
			if errors.Is(err, errProviderDown) {
				return idem.Transient(err) // an outage uses up no attempts
			}
			return err
		},
	}
	dial := func() (*amqp.Connection, error) { return amqp.Dial(amqpURL) }
	err = idemamqp.Run(ctx, dial, queue, receiver, 16, idemamqp.WithDeclare()) // until ctx ends

	closing, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return errors.Join(err, guard.Close(closing))
}
