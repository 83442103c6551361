// Command consumer is a user's consumer, as scripts/install-check builds it outside the
// checkout. Two replicas run in turn, and it fails unless each order is charged once
// and the one that always fails becomes a dead letter.
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/redisstore"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/redis/go-redis/v9"
)

const (
	maxAttempts = 5
	poisonID    = "poison" // always fails
	outageID    = "c"      // meets an outage that outlasts maxAttempts
)

var errProviderDown = errors.New("the provider is down")

// provider records the ids that it has charged.
type provider struct {
	mu       sync.Mutex
	charged  []string
	failures int
}

func (p *provider) charge(id string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case id == poisonID:
		return errors.New("the order is malformed")
	case id == outageID && p.failures < maxAttempts:
		p.failures++
		return errProviderDown
	}
	p.charged = append(p.charged, id)
	return nil
}

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func dial() (*amqp.Connection, error) {
	return amqp.Dial(cmp.Or(os.Getenv("IDEM_AMQP_URL"), "amqp://guest:guest@127.0.0.1:5672/"))
}

func run() error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	conn, err := dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	channel, err := conn.Channel()
	if err != nil {
		return err
	}
	queue := "orders-" + rand.Text()
	if err := idemamqp.DeclareQueue(conn, queue); err != nil {
		return err
	}
	defer channel.QueueDelete(queue, false, false, false)
	defer channel.QueueDelete(queue+".dead", false, false, false)

	var payments provider
	for _, orders := range [][]string{{"a", "b", "a"}, {"b", outageID, poisonID, "a"}} {
		for _, id := range orders {
			if err := channel.PublishWithContext(ctx, "", queue, false, false, amqp.Publishing{MessageId: id}); err != nil {
				return err
			}
		}
		if err := replica(ctx, queue, len(orders), &payments); err != nil {
			return err
		}
	}
	slices.Sort(payments.charged)
	if want := []string{"a", "b", outageID}; !slices.Equal(payments.charged, want) {
		return fmt.Errorf("charged %v, want %v", payments.charged, want)
	}
	dead, _, err := channel.Get(queue+".dead", false)
	if err != nil {
		return err
	}
	if dead.MessageId != poisonID {
		return fmt.Errorf("the dead letter is %q, want %q", dead.MessageId, poisonID)
	}
	fmt.Println("consumer: two replicas charged", payments.charged, "once each, and left one dead letter")
	return nil
}

// replica consumes so many deliveries with a new guard.
func replica(ctx context.Context, queue string, deliveries int, payments *provider) error {
	options, err := redis.ParseURL(cmp.Or(os.Getenv("IDEM_REDIS_URL"), "redis://127.0.0.1:6379/0"))
	if err != nil {
		return err
	}
	client := redis.NewClient(options)
	defer client.Close()
	guard, err := idemstore.NewGuard(redisstore.New(client), "billing", idemstore.FailClosed())
	if err != nil {
		return err
	}
	receiver := &idemamqp.Receiver{
		Guard:       guard,
		MaxAttempts: maxAttempts,
		Timeout:     10 * time.Second,
		Handle: func(_ context.Context, d *idemamqp.Delivery) error {
			err := payments.charge(d.Msg().MessageId)
			if errors.Is(err, errProviderDown) {
				return idem.Transient(err)
			}
			return err
		},
	}

	stopCtx, stop := context.WithCancel(ctx)
	defer stop()
	var settled atomic.Int64
	receiver.Observe = func(_ context.Context, e idem.Event) {
		if e.Result != idem.Retried && e.Result != idem.Returned && settled.Add(1) == int64(deliveries) {
			stop()
		}
	}
	err = idemamqp.Run(stopCtx, dial, queue, receiver, 16, idemamqp.WithDeclare())
	return errors.Join(err, guard.Close(ctx), ctx.Err())
}
