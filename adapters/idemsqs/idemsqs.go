// Package idemsqs handles the messages of an Amazon SQS queue with an [idem.Receiver], which skips
// duplicates, and publishes the messages of an outbox. It is built on github.com/aws/aws-sdk-go-v2.
package idemsqs

import (
	"context"
	"errors"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/idem-go/idem"
)

// Receiver handles the messages of a queue.
type Receiver = idem.Receiver[*Delivery]

// Run handles the messages of a standard or FIFO queue, with up to the given number of
// handlers at once, until ctx ends. Then it returns nil, up to 5 seconds later: it doesn't
// cancel a request for messages, since SQS may already have sent some.
//
// It returns an error if its first request fails, after the client's own retries, and
// if the queue is deleted. After any other failure it warns and goes on, and meanwhile
// r.Status().Consuming is false.
func Run(ctx context.Context, client *sqs.Client, queueURL string, r *Receiver, workers int, opts ...Option) error {
	switch {
	case client == nil:
		return errors.New("idemsqs: Run: the client is nil")
	case queueURL == "":
		return errors.New("idemsqs: Run: the URL of the queue is empty")
	case r == nil:
		return errors.New("idemsqs: Run: the receiver is nil")
	}
	s, err := newSource(queueURL, opts)
	if err != nil {
		return err
	}
	if err := r.Validate(); err != nil {
		return err
	}
	s.connect(client, r)
	if isFIFO(queueURL) || r.Group != nil { // without groups, the policy changes no decision
		stopFollowing := s.followPolicy(ctx)
		defer stopFollowing()
	}
	f := newFetcher(ctx, s, r, workers)

	// Unhandled messages are requeued when ctx ends, not only after the last handler.
	stopCtx, stop := context.WithCancel(ctx)
	closed := make(chan struct{})
	context.AfterFunc(stopCtx, func() {
		f.close(ctx)
		close(closed)
	})
	defer func() {
		stop()
		<-closed
	}()
	return r.Consume(ctx, workers, f.next)
}
