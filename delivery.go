package idem

import "context"

// Delivery is one arrival of a message, as an adapter wraps it.
//
// Ack, Requeue and Reject settle this delivery, at most once: if it is settled, they do
// nothing and return nil. They return when ctx ends, even if the broker's client doesn't.
// All methods may be called from any goroutine. Package idemtest tests these promises.
//
// A delivery may implement more interfaces, which a [Receiver] then uses:
//
//   - to describe the message: [Grouper], [HeaderGetter], [SystemNamer], [RedeliveryKeyer]
//   - to describe the broker: [Prefetcher], [LastReporter], [DeliveryCounter], [DeadLetterer], [BrokerDeadLetterer]
//   - for deadlines and rebalances: [Extender], [WaitLimiter], [RunLimiter]
//   - to follow the Receiver: [RunListener], [GroupListener], [PostponeListener], [DoneListener]
//
// For a source that acks on receipt, use [AutoAck].
type Delivery interface {
	// Identity returns the id of the message. If there is a guard, an error counts as a
	// failure of the handler.
	Identity() (Identity, error)
	// Ack tells the broker that the message is handled.
	Ack(ctx context.Context) error
	// Requeue gives the message back, to be delivered again. The cause is the handler's
	// error, or nil if the message didn't fail.
	Requeue(ctx context.Context, cause error) error
	// Reject moves the message to the dead letters. If there is no place for them it
	// returns an error, and the delivery stays unsettled. (RabbitMQ reports no error: without
	// a dead-letter exchange it drops the message.)
	Reject(ctx context.Context, cause error) error
	// Settled returns how the delivery was settled, also if that was done through the
	// broker's own client.
	Settled() Outcome
	// Lost reports whether the broker has taken the message back, because a connection
	// was closed, say. Then it will deliver the message again.
	Lost() bool
}
