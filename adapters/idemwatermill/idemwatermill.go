// Package idemwatermill is a middleware for the router of github.com/ThreeDotsLabs/watermill.
// It stops a handler from handling the same message twice, and tries failed messages again
// with an [idem.Receiver].
//
// A message counts as handled just after the router has published the handler's outputs and acked it. A
// duplicate is acked without outputs. If the handler fails, or its outputs can't be published, the
// message backs off and runs again, and is nacked after Receiver.HoldTimeout.
//
// After MaxAttempts failures, a message goes to the poison queue, or is nacked if there is none. Add
// PoisonQueue before this middleware, or dead letters count as handled. For a readiness probe, call
// [Run] in place of the router's.
//
// The poison queue must exist, and its publisher must wait for the broker's confirmation, or dead letters
// are lost. With watermill-amqp, call SubscribeInitialize for its topic, and set Publish.ConfirmDelivery.
//
// Its page in the manual is https://github.com/idem-go/idem/blob/main/adapters/idemwatermill/README.md.
//
// # Limits
//
//   - Use Watermill's UUID as the id only if each message has its own, and keeps it when it is
//     published again.
//   - If you shorten Receiver.HoldTimeout, fewer attempts fit into it.
//   - Prefetched messages wait for their replica, even a stopping one. If handlers take seconds, keep
//     watermill-amqp's PrefetchCount at its default of 1.
//   - After InstantAck, the middleware has no effect.
//   - After Watermill's Duplicator, a guarded message waits for its own claim, so to test duplicates,
//     publish each message twice.
//   - Only the broker's delivery limit removes a message that kills the process.
package idemwatermill

import (
	"context"
	"fmt"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/idem-go/idem"
)

// Receiver has the settings of a middleware. Handle must be nil: the router has the handlers.
// Group and Drain have no effect.
type Receiver = idem.Receiver[*Delivery]

// New returns a middleware for any number of handlers. Add it after PoisonQueue, and leave out
// Retry and Deduplicator:
//
//	router.AddMiddleware(poisonQueue, middleware)
//
// The id of a message must be the same for all its duplicates, and different for other messages
// of the topic. Watermill's UUID is such an id only if all publishers see to it. A message
// with an empty id always runs.
//
// A message counts as handled when the router has published the handler's outputs and acked
// it. If that fails, it is a failed attempt: the redelivery backs off, and runs again.
//
// A failed message runs again here, for HoldTimeout at most. Then it is nacked. Only a message
// that is rejected, after MaxAttempts or by [idem.WithOutcome], is an error to the router and
// to PoisonQueue.
//
// Attempts are counted by id, or else by UUID and payload. A message with neither id nor UUID
// doesn't back off after a nack. A message that is moved back from the poison queue starts anew. If
// PoisonQueue fails to publish, only the rejection is repeated.
//
// Receiver.MaxUnsettled bounds the messages in the middleware, over all its handlers, and by default there is no
// bound. After InstantAck the middleware has no effect, and warns. GoChannel's PreserveContext
// gives the handler the publisher's context, so a message can't be handled once that context has
// ended.
func New(r *Receiver, id func(*message.Message) string) (message.HandlerMiddleware, error) {
	return NewMiddleware(r, WithID(id))
}

// NewMiddleware is [New] with options. It needs [WithID] or [WithIDFrom].
func NewMiddleware(r *Receiver, opts ...Option) (message.HandlerMiddleware, error) {
	b := new(bridge)
	for _, opt := range opts {
		opt(b)
	}
	if r == nil || r.Handle != nil || b.id == nil {
		return nil, fmt.Errorf("%w: idemwatermill.New: needs a receiver without Handle, and an id function", idem.ErrInvalidReceiver)
	}
	b.receiver = r.WithHandle(func(ctx context.Context, d *Delivery) error { return d.run(ctx) })
	if err := b.receiver.Validate(); err != nil {
		return nil, err
	}
	if r.MaxUnsettled > 0 {
		b.unsettled = make(chan struct{}, r.MaxUnsettled)
	}
	r.NewLink(system).Up(context.Background()) // an idle consumer is healthy; Run knows more
	return b.middleware, nil
}

const system = "watermill"
