// Package idemnats handles the messages of a NATS JetStream consumer with an [idem.Receiver], which
// skips duplicates, and publishes the messages of an outbox.
package idemnats

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/idem-go/idem"
)

// Receiver handles the messages of a JetStream consumer.
type Receiver = idem.Receiver[*Delivery]

// Run handles the messages of a pull consumer, with up to the given number of handlers
// at once, until ctx ends. Then it returns nil, once the server has the last acks.
//
// It follows changes of the consumer's configuration, and goes on when the connection is back
// after a loss. It returns an error if the consumer doesn't exist or is deleted, and if the
// connection is closed for good, which nats.go does by default after 60 attempts to connect: see
// nats.MaxReconnects.
func Run(ctx context.Context, js jetstream.JetStream, stream, consumer string, r *Receiver, workers int, opts ...Option) error {
	if js == nil || r == nil {
		return errors.New("idemnats: Run: JetStream or the receiver is nil")
	}
	s := newSource(stream, consumer, opts)
	if err := s.validate(r); err != nil {
		return err
	}
	link := r.NewLink(s.name)
	defer link.Close()
	stopCtx, stop := context.WithCancel(ctx)
	defer stop()
	s.logger = r.Logger
	running, _ := r.Limits(workers)
	s.ordered = r.Group != nil || running == 1
	if err := s.open(stopCtx, js, link); err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return fmt.Errorf("idemnats: consumer %q of stream %q: %w", consumer, stream, explainTimeout(js.Conn(), err))
	}

	stopWatching := s.startWatching(stop)
	requeued := s.requeueFetchedAtStop()
	consumeErr := r.Consume(stopCtx, workers, s.next)
	stop()
	return errors.Join(consumeErr, stopWatching(), s.close(requeued))
}
