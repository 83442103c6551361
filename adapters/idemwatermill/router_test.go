package idemwatermill

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"
	"github.com/ThreeDotsLabs/watermill/pubsub/gochannel"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
)

var errHandler = errors.New("no such order")

func orderID(msg *message.Message) string { return msg.Metadata.Get("order") }

func order(id string) *message.Message {
	msg := message.NewMessage(watermill.NewUUID(), []byte(id))
	msg.Metadata.Set("order", id)
	return msg
}

// scene is a router with a handler of the topic "orders", which returns one of the given
// errors after the other, and then an invoice. It runs in a bubble of synctest.
type scene struct {
	t        *testing.T
	receiver Receiver
	inside   []message.HandlerMiddleware // between the middleware and the handler
	outside  []message.HandlerMiddleware
	handle   message.HandlerFunc
	refuse   int // how many invoices can't be published

	orders *gochannel.GoChannel
	mu     sync.Mutex // protects what follows
	steps  []string
}

func newScene(t *testing.T, returns ...error) *scene {
	guard, err := idem.NewGenerational(idem.WithWindow(100 * time.Hour))
	require.NoError(t, err)
	s := &scene{t: t, receiver: Receiver{Guard: guard, Logger: slog.New(slog.DiscardHandler)}}
	s.handle = func(msg *message.Message) ([]*message.Message, error) {
		s.add("run")
		if len(returns) > 0 {
			err := returns[0]
			returns = returns[1:]
			return nil, err
		}
		return []*message.Message{message.NewMessage("", msg.Payload)}, nil
	}
	return s
}

func (s *scene) add(step string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.steps = append(s.steps, step)
}

// Publish makes the scene the publisher of invoices and dead letters.
func (s *scene) Publish(topic string, _ ...*message.Message) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refuse > 0 {
		s.refuse--
		s.steps = append(s.steps, "refused")
		return errors.New("no connection")
	}
	s.steps = append(s.steps, topic)
	return nil
}

func (s *scene) Close() error { return nil }

func (s *scene) poisonQueue() message.HandlerMiddleware {
	poison, err := middleware.PoisonQueue(s, "poison")
	require.NoError(s.t, err)
	return poison
}

func (s *scene) start(opts ...Option) (stop func()) {
	s.t.Helper()
	m, err := NewMiddleware(&s.receiver, append([]Option{WithID(orderID)}, opts...)...)
	require.NoError(s.t, err)
	router, err := message.NewRouter(message.RouterConfig{}, nil)
	require.NoError(s.t, err)
	router.AddMiddleware(s.outside...)
	router.AddMiddleware(m)
	router.AddMiddleware(s.inside...)
	s.orders = gochannel.NewGoChannel(gochannel.Config{}, nil)
	router.AddHandler("billing", "orders", s.orders, "invoices", s, s.handle)
	go func() { _ = router.Run(context.Background()) }()
	<-router.Running()
	stop = sync.OnceFunc(func() { require.NoError(s.t, router.Close()) })
	s.t.Cleanup(stop)
	return stop
}

// publish publishes orders, and returns what has happened an hour later. In the bubble, that
// is at once.
func (s *scene) publish(ids ...string) []string {
	s.t.Helper()
	for _, id := range ids {
		require.NoError(s.t, s.orders.Publish("orders", order(id)))
	}
	time.Sleep(time.Hour)
	return s.since()
}

// since returns what has happened since the last call.
func (s *scene) since() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	steps := s.steps
	s.steps = nil
	return steps
}
