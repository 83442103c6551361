package idemwatermill

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
)

// rabbit is a router with a poison queue that consumes a queue of RabbitMQ. Its handler hands
// out the deliveries, and answers when they are settled or lost.
type rabbit struct {
	testing.TB
	config     amqp.Config
	queue      string
	publisher  *amqp.Publisher
	stop       func()
	deliveries chan *Delivery
	latest     *Delivery
	marks      chan struct{}
}

func newRabbit(t testing.TB) *rabbit {
	url := testkit.RabbitMQ.URL()
	r := &rabbit{TB: t, config: amqp.NewNonDurableQueueConfig(url), queue: testkit.Name(), deliveries: make(chan *Delivery), marks: make(chan struct{}, 1)}
	r.config.Queue.Arguments = map[string]any{"x-expires": int64(time.Minute / time.Millisecond)}
	publisher, err := amqp.NewPublisher(r.config, watermill.NopLogger{})
	testkit.RabbitMQ.Require(t, err)
	r.publisher = publisher
	r.start()
	t.Cleanup(func() {
		r.stop()
		publisher.Close()
	})
	return r
}

func (r *rabbit) start() {
	poison, err := middleware.PoisonQueue(r.publisher, r.queue+"-poison")
	require.NoError(r, err)
	r.stop = r.consume(r.queue, func(msg *message.Message) error {
		if orderID(msg) == mark {
			r.marks <- struct{}{}
			return nil
		}
		b := &bridge{receiver: new(Receiver)}
		WithID(orderID)(b)
		d := newDelivery(b, msg, nil)
		select {
		case r.deliveries <- d:
		case <-d.msgCtx.Done():
		}
		for d.Settled() == idem.Unsettled && !d.Lost() {
			time.Sleep(time.Millisecond)
		}
		if d.Settled() != idem.Reject { // Reject hands its cause over itself
			d.finish()
		}
		return (<-d.result).err
	}, poison)
}

// consume runs a router with one handler. The function that it returns closes the router.
func (r *rabbit) consume(queue string, h message.NoPublishHandlerFunc, m ...message.HandlerMiddleware) (stop func()) {
	subscriber, err := amqp.NewSubscriber(r.config, watermill.NopLogger{})
	require.NoError(r, err)
	require.NoError(r, subscriber.SubscribeInitialize(r.queue+"-poison")) // what has no queue is dropped
	router, err := message.NewRouter(message.RouterConfig{}, watermill.NopLogger{})
	require.NoError(r, err)
	router.AddMiddleware(m...)
	router.AddConsumerHandler("billing", queue, subscriber, h)
	go func() { _ = router.Run(context.Background()) }()
	<-router.Running()
	return sync.OnceFunc(func() { require.NoError(r, router.Close()) })
}

func (r *rabbit) publish(t testing.TB, id string) {
	require.NoError(t, r.publisher.Publish(r.queue, order(id)))
}

func (r *rabbit) next(ctx context.Context) (*Delivery, error) {
	select {
	case r.latest = <-r.deliveries:
		return r.latest, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

const mark = "mark"

// takeBack closes the router, and starts another one. If the latest delivery was settled, it
// first waits until RabbitMQ knows: the subscriber takes the next message only after that.
func (r *rabbit) takeBack(t testing.TB) {
	if r.latest.Settled() != idem.Unsettled {
		r.publish(t, mark)
		<-r.marks
	}
	r.stop()
	r.start()
}

func TestDelivery(t *testing.T) {
	t.Parallel()
	idemtest.TestDelivery(t, func(t testing.TB) idemtest.Broker[*Delivery] {
		r := newRabbit(t)
		return idemtest.Broker[*Delivery]{
			Publish:  r.publish,
			Next:     r.next,
			TakeBack: r.takeBack,
			Native: func(d *Delivery, o idem.Outcome) error {
				if o == idem.Ack {
					d.msg.Ack()
				} else {
					d.msg.Nack()
				}
				return nil
			},
			DeadLetters: func(t testing.TB, n int) []string { return r.read(r.queue+"-poison", n) },
		}
	})
}

// read returns the first n orders of a queue.
func (r *rabbit) read(queue string, n int) (ids []string) {
	found := make(chan string)
	defer r.consume(queue, func(msg *message.Message) error {
		select {
		case found <- orderID(msg):
		case <-msg.Context().Done():
		}
		return nil
	})()
	for range n {
		ids = append(ids, <-found)
	}
	return ids
}
