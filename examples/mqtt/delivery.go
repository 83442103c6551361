package main

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"

	"github.com/idem-go/idem"
)

// The user properties of a message. MQTT's own packet id is reused, so it identifies nothing.
const (
	idProperty    = "idem-id"
	errorProperty = "idem-error" // of a dead letter
	topicProperty = "idem-topic" // of a dead letter: where it came from
)

// Delivery is one arrival of an MQTT message.
type Delivery struct {
	conn     *connection
	msg      *paho.Publish
	settling chan struct{} // a lock that a context can interrupt
	outcome  atomic.Uint32
}

var (
	_ idem.Delivery     = (*Delivery)(nil)
	_ idem.DeadLetterer = (*Delivery)(nil)
	_ idem.HeaderGetter = (*Delivery)(nil)
	_ idem.Prefetcher   = (*Delivery)(nil)
	_ idem.WaitLimiter  = (*Delivery)(nil)
)

// Msg returns the message.
func (d *Delivery) Msg() *paho.Publish { return d.msg }

// Header returns a user property of the message.
func (d *Delivery) Header(name string) string { return d.msg.Properties.User.Get(name) }

// Identity returns the publisher's id for the message, within its topic.
func (d *Delivery) Identity() (idem.Identity, error) {
	return idem.IDAt(d.Header(idProperty), d.msg.Topic), nil
}

// Ack tells the broker that the message is handled, once all earlier messages are acked too.
func (d *Delivery) Ack(ctx context.Context) error {
	return d.settle(ctx, idem.Ack, func() error { return d.conn.ack(ctx, d.msg) })
}

// Requeue delivers the message again within this process, since MQTT has no nack. The message
// stays unacked, so the broker still has it if the process ends first.
func (d *Delivery) Requeue(ctx context.Context, _ error) error {
	return d.settle(ctx, idem.Requeue, func() error {
		go d.conn.deliver(d.msg)
		return nil
	})
}

// Reject publishes a dead letter, and acks the message after the broker has confirmed that.
func (d *Delivery) Reject(ctx context.Context, cause error) error {
	return d.settle(ctx, idem.Reject, func() error {
		if err := d.publishDeadLetter(ctx, cause); err != nil {
			return err
		}
		return d.conn.ack(ctx, d.msg)
	})
}

// settle calls tell unless the delivery is settled. If tell fails, the delivery stays unsettled.
func (d *Delivery) settle(ctx context.Context, outcome idem.Outcome, tell func() error) error {
	select {
	case d.settling <- struct{}{}:
		defer func() { <-d.settling }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if d.Settled() != idem.Unsettled {
		return nil
	}
	if d.Lost() {
		return context.Cause(d.conn.open)
	}
	if err := tell(); err != nil {
		return err
	}
	d.outcome.Store(uint32(outcome))
	return nil
}

func (d *Delivery) publishDeadLetter(ctx context.Context, cause error) error {
	properties := &paho.PublishProperties{ // without the message's expiry
		ContentType:     d.msg.Properties.ContentType,
		CorrelationData: d.msg.Properties.CorrelationData,
		ResponseTopic:   d.msg.Properties.ResponseTopic,
	}
	// The cause is quoted, since a broker may disconnect a client that sends a control character.
	properties.User.Add(errorProperty, fmt.Sprintf("%+.1000q", fmt.Sprint(cause))).Add(topicProperty, d.msg.Topic)
	properties.User = append(properties.User, d.msg.Properties.User...)

	defer d.conn.closeWith(ctx)()
	topic := d.conn.subscription.DeadLetterTopic
	response, err := d.conn.client.Publish(ctx, &paho.Publish{Topic: topic, QoS: 1, Payload: d.msg.Payload, Properties: properties})
	if err == nil && response.ReasonCode == packets.PubackNoMatchingSubscribers {
		return fmt.Errorf("no session has subscribed to %q, so the broker has dropped the dead letter", topic)
	}
	return err
}

// Settled returns how the delivery was settled.
func (d *Delivery) Settled() idem.Outcome { return idem.Outcome(d.outcome.Load()) }

// Lost reports whether the connection has ended. The broker sends the message again on the next one.
func (d *Delivery) Lost() bool { return d.conn.open.Err() != nil }

// WaitContext ends with the connection, so that a lost delivery doesn't hold up its redelivery.
func (d *Delivery) WaitContext() context.Context { return d.conn.open }

// HasDeadLetters makes the Receiver repeat a Reject that fails, instead of the handler.
func (*Delivery) HasDeadLetters() bool { return true }

// Prefetch lets the Receiver warn when failing messages keep the broker from sending more.
func (d *Delivery) Prefetch() int { return int(d.conn.prefetch) }
