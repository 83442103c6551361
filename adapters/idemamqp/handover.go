package idemamqp

import "github.com/idem-go/idem"

// manageConsumers is the only goroutine that adds and cancels consumers while the session is open.
// The client can't tell apart the responses to two calls on one channel.
func (s *session) manageConsumers() {
	defer close(s.managed)
	var stopped <-chan struct{}
	if s.consumer.handover {
		stopped = s.consumer.stopCtx.Done()
	}
	for {
		select {
		case <-s.credit.changed:
			if err := s.credit.adjust(); err != nil {
				s.end(err)
				return
			}
		case <-stopped:
			s.handOver()
			return
		case <-s.closing:
			return
		}
	}
}

// handOver leaves the queue to other replicas while the last handlers finish. It cancels the consumers,
// and then requeues the messages that haven't run. In the other order they would come back at once.
//
// A copy of a running message stays until the channel is closed. Another replica's guard may not know
// the original, and would let the copy run beside it.
func (s *session) handOver() {
	s.handedOver.Store(true)
	s.sentBeforeCancel = s.settler.sent.Load()
	_, err := s.credit.stop()
	if err == nil {
		err = s.channel.Cancel(consumerTag, false)
	}
	if err != nil {
		s.end(err)
		return
	}
	runningIDs := s.consumer.running.snapshot()
	for {
		var d *Delivery
		select {
		case d = <-s.deliveries:
			s.limit.abandoned(d)
		case d = <-s.returned:
		case <-s.closing:
			return
		}
		if isCopy := len(runningIDs) > 0 && runningIDs[d.bestID()]; !isCopy {
			s.write(d, settlement{tag: d.msg.DeliveryTag, outcome: idem.Requeue})
		}
	}
}

// requeueAtStop passes a message that hasn't run to handOver. All others go back when the channel
// is closed, which requeues them at once and in order.
func (s *session) requeueAtStop(d *Delivery) {
	if s.consumer.handover && !d.hasRun.Load() {
		select {
		case s.returned <- d:
		default: // only a stream delivers more than the prefetch
		}
	}
}
