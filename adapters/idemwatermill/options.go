package idemwatermill

import (
	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/internal/idreader"
)

// Option is a setting of [NewMiddleware].
type Option func(*bridge)

// WithID sets the function that returns the id of a message, as in [New].
func WithID(id func(*message.Message) string) Option {
	return func(b *bridge) {
		if id != nil {
			b.id = func(msg *message.Message, _ string) (string, error) { return id(msg), nil }
		}
	}
}

// WithIDFrom reads the id that another producer has put in the metadata or payload, as
// [idemid.CloudEvents] does. A message without one always runs, and the middleware warns once.
func WithIDFrom(read idemid.Func) Option {
	return func(b *bridge) {
		if read == nil {
			return
		}
		reader, none := idreader.New(read), func() string { return "" }
		b.id = func(msg *message.Message, destination string) (string, error) {
			return reader.ID(idemid.Message{Header: msg.Metadata.Get, Body: msg.Payload}, none, b.receiver.Logger, destination)
		}
	}
}

// WithBrokerDeadLetters says that each queue behind the middleware is a quorum queue of RabbitMQ
// with a dead-letter exchange. Failing messages are then nacked until the broker dead-letters them
// at the delivery limit. Only transient failures are still retried in memory.
//
// If a queue has no dead-letter exchange, RabbitMQ deletes those messages.
//
// Without this option, the middleware retries a message in memory from its 10th redelivery on,
// which is half of the default limit, and logs an Error for each nack that it can't avoid. With
// watermill-amqp's default prefetch of 1, that message stops its queue until it succeeds or reaches
// MaxAttempts.
//
// From RabbitMQ 4.3 on, Watermill's nacks don't count towards the limit, so use MaxAttempts and
// PoisonQueue there.
func WithBrokerDeadLetters() Option { return func(b *bridge) { b.brokerDeadLetters = true } }
