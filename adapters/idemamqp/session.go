package idemamqp

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem"
	amqp "github.com/rabbitmq/amqp091-go"
)

const consumerTag = "idem"

var errCancelled = errors.New("the broker has cancelled the consumer: " +
	"the queue was deleted, the node of a classic queue is down, or a message was not settled within consumer_timeout")

// session is a consumer on a connection of its own.
type session struct {
	consumer *consumer
	conn     *amqp.Connection
	channel  *amqp.Channel
	settler  *settler
	limit    *deliveryLimit
	credit   *credit

	// From the client, for watch.
	msgs          <-chan amqp.Delivery
	connClosed    chan *amqp.Error
	channelClosed chan *amqp.Error
	cancelled     chan string // has a value if the broker has cancelled a consumer

	deliveries chan *Delivery  // from watch, for next
	life       context.Context // ends, with the reason, when the deliveries are lost
	end        context.CancelCauseFunc
	closing    chan struct{} // closed when close is called
	watched    chan struct{} // closed when watch has returned
	received   atomic.Int64

	managed    chan struct{}  // closed when manageConsumers has returned
	returned   chan *Delivery // from the stopping Receiver, for handOver
	handedOver atomic.Bool    // set before handOver cancels the consumers

	sentBeforeCancel int64 // settlements; handOver sets it, and flush reads it
}

func newSession(c *consumer, conn *amqp.Connection) *session {
	s := &session{
		consumer:   c,
		conn:       conn,
		limit:      newDeliveryLimit(c.deliveryLimit, majorVersion(conn), &c.limitLog),
		deliveries: make(chan *Delivery, c.maxCredit),
		closing:    make(chan struct{}),
		watched:    make(chan struct{}),
		managed:    make(chan struct{}),
		returned:   make(chan *Delivery, c.maxCredit),
	}
	s.credit = newCredit(s)
	s.life, s.end = context.WithCancelCause(context.Background())
	return s
}

func (s *session) subscribe() (err error) {
	s.channel, err = s.conn.Channel()
	if err != nil {
		return err
	}
	s.settler = newSettler(s.channel)
	s.connClosed = s.conn.NotifyClose(make(chan *amqp.Error, 1))
	s.channelClosed = s.channel.NotifyClose(make(chan *amqp.Error, 1))
	maxConsumers := s.consumer.maxCredit/s.consumer.prefetch + 1
	s.cancelled = s.channel.NotifyCancel(make(chan string, maxConsumers))
	s.msgs, err = s.consume(consumerTag, s.consumer.prefetch, nil)
	return err
}

func (s *session) consume(tag string, prefetch int, args amqp.Table) (<-chan amqp.Delivery, error) {
	if err := s.channel.Qos(prefetch, 0, false); err != nil {
		return nil, err
	}
	return s.channel.Consume(s.consumer.queue, tag, false, false, false, false, args)
}

// watch sees each message and the end of the session as they come. next can't do that, since it
// isn't called while the workers are busy.
func (s *session) watch() {
	defer close(s.watched)
	err := s.read()
	s.end(err)
	select {
	case <-s.closing:
	default:
		s.consumer.link.Down(s.consumer.stopCtx, err)
		s.consumer.reportUntil(s.closing, err)
	}
}

// read takes messages from the client, and returns the reason why the session has ended.
func (s *session) read() error {
	msgs := s.msgs
	var channelClosed <-chan *amqp.Error
	stable := time.After(s.consumer.stableAfter)
	for {
		select {
		case msg, ok := <-msgs:
			switch {
			case ok:
				s.accept(msg)
			case s.handedOver.Load() && len(s.cancelled) == 0: // the running messages can still be settled
				msgs, channelClosed = nil, s.channelClosed
			default:
				return s.whyEnded()
			}
		case <-stable:
			stable = nil // which makes the select cheaper
			s.consumer.retry.Succeeded(s.consumer.stopCtx)
		case reason := <-channelClosed:
			return orClosed(reason)
		case reason := <-s.connClosed: // while a write is blocked, the client doesn't close msgs
			return orClosed(reason)
		case <-s.life.Done():
			return context.Cause(s.life)
		}
	}
}

// readExtra takes the messages of a consumer that credit has added.
func (s *session) readExtra(msgs <-chan amqp.Delivery) {
	for msg := range msgs {
		s.accept(msg)
	}
	if len(s.cancelled) > 0 {
		s.end(errCancelled)
	}
}

// whyEnded returns why the client has closed msgs. It sends the reason before it does.
func (s *session) whyEnded() error {
	switch {
	case len(s.cancelled) > 0:
		return errCancelled
	case len(s.channelClosed) > 0:
		return orClosed(<-s.channelClosed)
	}
	return amqp.ErrClosed
}

func orClosed(reason *amqp.Error) error {
	if reason == nil {
		return amqp.ErrClosed
	}
	return reason
}

func (s *session) accept(msg amqp.Delivery) {
	c := s.consumer
	if msg.DeliveryTag == 1 { // the start of a session doesn't reset the backoff, since it may fail right away
		c.retry.Succeeded(c.stopCtx)
		c.warnOfStream(&msg)
	}
	s.received.Add(1)
	restoreRoute(&msg)
	d := NewDelivery(c.queue, msg)
	d.id, d.session = c.id, s
	s.limit.arrived(d)
	select {
	case s.deliveries <- d: // also while closing, for the delivery limit's log
		return
	default:
	}
	select {
	case s.deliveries <- d: // only a stream delivers more than the prefetch
	case <-s.closing:
	}
}

// next returns the next message, or the reason why there is none.
func (s *session) next(ctx context.Context) (*Delivery, error) {
	if s.life.Err() != nil {
		return nil, context.Cause(s.life)
	}
	select { // much cheaper than the select below
	case d := <-s.deliveries:
		return d, nil
	default:
	}
	select {
	case d := <-s.deliveries:
		return d, nil
	case <-s.life.Done():
		return nil, context.Cause(s.life)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (s *session) settle(d *Delivery, x settlement) error {
	switch {
	case s.isClosed():
		return amqp.ErrClosed
	case x.outcome == idem.Requeue && s.consumer.stopCtx.Err() != nil:
		s.requeueAtStop(d)
	default:
		s.write(d, x)
	}
	return nil
}

// write tells the broker of a settlement, in the background.
func (s *session) write(d *Delivery, x settlement) {
	s.settler.add(x)
	s.limit.settled(d, x.outcome)
	if d.Last() {
		s.credit.settled(&d.msg)
	}
}

// isClosed reports whether nothing can be settled any more.
func (s *session) isClosed() bool { return s.conn.IsClosed() || s.channel.IsClosed() }

func (s *session) isLost() bool { return s.isClosed() || s.life.Err() != nil }
