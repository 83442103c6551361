// Package idempubsub handles the messages of a Google Cloud Pub/Sub subscription with an
// [idem.Receiver], which skips duplicates, and publishes the messages of an outbox. It is built on
// cloud.google.com/go/pubsub/v2, and was tested on emulations, not on Google Cloud.
//
// Its page in the manual is https://github.com/idem-go/idem/blob/main/adapters/idempubsub/README.md.
//
// # Limits
//
//   - Acks leave every 100 ms, and the client hides their errors. After a crash or a lost ack, the
//     message comes again with all later ones of its key, so keep a guard or an inbox.
//   - The default id is Pub/Sub's own, which differs between two publications of a message, also with
//     exactly-once delivery.
//   - Each stop or crash uses up one delivery of every fetched message, and now and then a stop uses
//     two.
//   - A topic without a subscription drops what it gets, so dead letters and events wait for one. A
//     topic is checked once a minute. What is published in the minute after its last subscription is
//     deleted is lost. Without the permission pubsub.topics.get there is one warning, and no check.
//   - Status follows a probe, GetSubscription, so an outage shows within 20 seconds, but Consuming stays
//     true if only the streams fail.
//   - For each Run, that probe uses six calls a minute of the project's administrator quota of 6,000.
//   - A key that stalls the others is logged within two minutes.
//   - A message has at most 10 MB, and 100 attributes of 1,024 bytes. The relay parks a larger one.
//
// # The emulations
//
// pstest, the client's fake, has no limits, flow control or permissions, and hands out one message of a
// key at a time. The tests also have a small server that hands out all of them at once, as Pub/Sub
// does.
package idempubsub

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"cloud.google.com/go/pubsub/v2"
	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"github.com/googleapis/gax-go/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/logging"
)

// Receiver handles the messages of a subscription.
type Receiver = idem.Receiver[*Delivery]

const (
	// ackDeadline is how long a message waits after a crash, or after it has reached a closing stream.
	ackDeadline = 15 * time.Second
	// maxExtension is the longest retention. The Receiver decides how long it holds a message.
	maxExtension = 31 * 24 * time.Hour
	// callTimeout bounds a probe, and the wait for the last acks.
	callTimeout = 10 * time.Second
)

// probeInterval is a variable for tests.
var probeInterval = 10 * time.Second

// Run handles the messages of a subscription, given by its id or its full name, with up to the given
// number of handlers at once. When ctx ends, running handlers finish, the other messages are nacked,
// and Run returns nil. The client fetches up to Receiver.MaxUnsettled messages ahead.
//
// Run returns an error if Pub/Sub refuses the stream for good, as for a missing subscription or
// permission. ResourceExhausted on the stream also ends Run with an error. During an outage Run warns
// and goes on, and r.Status().Consuming is false.
//
// A message with an ordering key is never nacked before the stop, since the client would go on with
// the later ones. It is retried in this process until it is handled or rejected. The messages of a key
// run one at a time, even if the subscription has no message ordering. Once those of a blocked key fill
// the client's prefetch, other keys wait too, and Run logs "an ordering key is blocked". MaxAttempts
// doesn't count [idem.Transient] errors, so return a plain error if only one key is affected.
//
// A stopping replica still gets messages. They wait for up to Receiver.Drain, and often 15 seconds more.
func Run(ctx context.Context, client *pubsub.Client, subscription string, r *Receiver, workers int, opts ...Option) error {
	switch {
	case client == nil:
		return fmt.Errorf("%w: idempubsub: Run: the client is nil", idem.ErrInvalidOption)
	case subscription == "":
		return fmt.Errorf("%w: idempubsub: Run: the subscription is empty", idem.ErrInvalidOption)
	case r == nil:
		return fmt.Errorf("%w: idempubsub: Run: the receiver is nil", idem.ErrInvalidReceiver)
	case workers < 1:
		return fmt.Errorf("%w: idempubsub.Run with %d workers, must be at least 1", idem.ErrInvalidReceiver, workers)
	}
	subscriber := client.Subscriber(subscription)
	s, err := newSource(client, subscriber.String(), r, opts)
	if err != nil {
		return err
	}
	// ShutdownOptions stays nil: with a timeout, the client drops the acks that follow its stop.
	settings := &subscriber.ReceiveSettings
	_, settings.MaxOutstandingMessages = r.Limits(workers)
	settings.MaxExtension, settings.MaxDurationPerAckExtension = maxExtension, ackDeadline

	// The stream stays open during Drain. It would get back what is nacked, and use up its deliveries.
	var closeStream context.CancelFunc
	s.stream, closeStream = context.WithCancel(context.WithoutCancel(ctx))
	s.running, s.stop = context.WithCancel(ctx)
	received := make(chan error, 1)
	go func() {
		defer s.stop()
		received <- subscriber.Receive(s.stream, s.receive)
	}()
	link := r.NewLink(s.name)
	defer link.Close()
	var background sync.WaitGroup
	background.Go(func() { s.probe(link) })
	background.Go(func() { s.warnOfStalls(r.Status, settings.MaxOutstandingMessages) })
	defer background.Wait()

	err = r.Consume(s.running, workers, s.next)
	s.stop()
	closeStream()
	select {
	case streamErr := <-received:
		if streamErr != nil {
			return fmt.Errorf("idempubsub: receiving from %s: %w", s.name, streamErr)
		}
	case <-time.After(callTimeout):
		logging.Log(ctx, s.logger, slog.LevelWarn, "idempubsub: the last acks are unconfirmed, so handled messages may come again", "queue", s.name)
	}
	return err
}

// source passes the messages of the client's callbacks to Consume.
type source struct {
	client      *pubsub.Client // nil under NewDelivery
	name        string         // of the subscription, in full
	logger      *slog.Logger
	id          func(*Delivery) (string, error)
	deadLetters string // the topic, or ""
	publisher   *Publisher

	deliveries  chan *Delivery
	running     context.Context // ends with the stop
	stop        context.CancelFunc
	stream      context.Context // ends after Drain
	watchStream sync.Once
	callbacks   callbacks
}

func newSource(client *pubsub.Client, name string, r *Receiver, opts []Option) (*source, error) {
	s := &source{
		client: client, name: name, logger: r.Logger, id: defaultID(),
		publisher: &Publisher{client: client, logger: r.Logger}, deliveries: make(chan *Delivery),
	}
	if err := s.apply(opts); err != nil {
		return nil, err
	}
	if s.deadLetters == "" && r.MaxAttempts > 0 {
		return nil, fmt.Errorf("%w: MaxAttempts is %d, but without WithDeadLetterTopic no message can be rejected", idem.ErrInvalidReceiver, r.MaxAttempts)
	}
	return s, r.Validate()
}

func (s *source) next(ctx context.Context) (*Delivery, error) {
	select {
	case d := <-s.deliveries:
		return d, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// receive is the client's callback. It lasts until the message is settled, since the client then calls
// it with the next message of the key.
func (s *source) receive(ctx context.Context, msg *pubsub.Message) {
	// When the stream fails, Receive ends ctx, and returns only after its callbacks.
	s.watchStream.Do(func() { context.AfterFunc(ctx, s.stop) })
	s.callbacks.begin(msg)
	defer s.callbacks.end(msg)
	for s.running.Err() == nil {
		if s.deliver(msg) {
			msg.Ack()
			return
		}
		if msg.OrderingKey == "" && s.running.Err() == nil {
			msg.Nack()
			return
		}
	}
	<-s.stream.Done()
	msg.Nack()
}

// deliver has Consume handle msg once, and reports whether it is to be acked.
func (s *source) deliver(msg *pubsub.Message) bool {
	d := &Delivery{source: s, msg: msg, ack: make(chan bool, 1)}
	select {
	case s.deliveries <- d:
	case <-s.running.Done():
		return false
	}
	select {
	case ack := <-d.ack:
		return ack
	case <-s.stream.Done():
		return len(d.ack) > 0 && <-d.ack
	}
}

// probe reports outages, during which the client reconnects in silence. A refusal is a response too, so
// the role of a subscriber is enough.
func (s *source) probe(link *idem.Link) {
	for {
		ctx, cancel := context.WithTimeout(s.running, callTimeout)
		_, err := s.client.SubscriptionAdminClient.GetSubscription(ctx, &pubsubpb.GetSubscriptionRequest{Subscription: s.name}, gax.WithRetry(nil))
		cancel()
		switch code := status.Code(err); {
		case s.running.Err() != nil:
		case code == codes.OK, code == codes.PermissionDenied, code == codes.ResourceExhausted:
			link.Up(s.running)
		default:
			link.Down(s.running, err)
		}
		if !backoff.Sleep(s.running, probeInterval) {
			return
		}
	}
}
