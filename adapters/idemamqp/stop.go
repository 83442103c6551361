package idemamqp

import (
	"context"
	"log/slog"
	"math"
	"strings"
	"time"

	"github.com/idem-go/idem/internal/adapter"
	amqp "github.com/rabbitmq/amqp091-go"
)

const (
	standInTag = consumerTag + "-stopping"

	// neverHeldBack is how many settlements may follow a cancel without a stand-in. The broker holds
	// acks back only while 32 commands to the queue are unconfirmed; the rest is a margin.
	neverHeldBack = 24

	refillTimeout  = closeTimeout / 2
	refillInterval = 5 * time.Millisecond
)

// close closes the connection once the queue has all settlements.
func (s *session) close() {
	close(s.closing)
	if !s.isClosed() {
		ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
		defer cancel()
		if err := adapter.Call(ctx, s.flush); err != nil {
			s.consumer.log(slog.LevelWarn, "idemamqp: the last acks may not have reached the queue, so their messages may be redelivered", "error", err)
		}
	}
	_ = closeConnection(s.conn) // nothing depends on it any more
	s.end(amqp.ErrClosed)
	<-s.watched
	for len(s.deliveries) > 0 {
		s.limit.abandoned(<-s.deliveries)
	}
	s.limit.closed()
}

// flush gets all settlements to the queue, and closes the channel. While a quorum queue lags, the
// broker's end of the channel holds acks back, and forgets them when it is closed. To cancel a
// consumer makes it wait for the queue, and send them.
//
// Where order matters, the consumer must stay: with x-single-active-consumer, which a client can't
// see, its successor would get later messages before ours are requeued.
func (s *session) flush() error {
	<-s.managed
	settled := s.settler.stop()
	grown, err := s.credit.stop()
	if err != nil {
		return err
	}
	switch {
	case s.handedOver.Load(): // no consumer is left to cancel
		if s.settler.removed && settled-s.sentBeforeCancel > neverHeldBack {
			err = s.cancelStandIn()
		}
	case !s.consumer.ordered || grown || s.isLost():
		err = s.channel.Cancel(consumerTag, false)
	case settled > 0 && !s.awaitRefill(settled):
		err = s.cancelStandIn()
		if isStreamRefusal(err) { // a stream has no priorities, and no acks to keep
			return nil
		}
	}
	if err != nil {
		return err
	}
	return s.channel.Close()
}

// awaitRefill reports whether the queue has filled the prefetch again, which proves that it has all
// settlements. It gives up when the queue has run out of messages.
func (s *session) awaitRefill(settled int64) bool {
	mayInspect := true
	for start := time.Now(); time.Since(start) < refillTimeout; time.Sleep(refillInterval) {
		empty := false
		if mayInspect {
			ready, err := countMessages(s.conn, s.consumer.queue)
			mayInspect, empty = err == nil, err == nil && ready == 0
		}
		if full := s.received.Load()-settled >= int64(s.consumer.prefetch); full || empty {
			return full
		}
	}
	return false
}

// cancelStandIn starts another consumer, only to cancel it. It gets at most one message, and none
// while a real consumer has room. That message counts a delivery, so the stand-ins of many replicas
// can use up its delivery limit.
func (s *session) cancelStandIn() error {
	lowestPriority := amqp.Table{"x-priority": int32(math.MinInt32)}
	msgs, err := s.consume(standInTag, 1, lowestPriority)
	if err != nil {
		return err
	}
	if err := s.channel.Cancel(standInTag, false); err != nil {
		return err
	}
	for msg := range msgs {
		s.accept(msg) // for the delivery limit's log
	}
	return nil
}

func isStreamRefusal(err error) bool {
	return replyCode(err) == amqp.PreconditionFailed && strings.Contains(err.Error(), "rabbit_stream_queue")
}
