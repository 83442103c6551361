package idemamqp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/idem-go/idem/internal/adapter"
	amqp "github.com/rabbitmq/amqp091-go"
)

// A quorum queue keeps a consumer for each unacked basic.get, and each of its commands visits all
// consumers, so the cost of gets is quadratic. A long scan therefore takes pages: several messages
// that share one consumer.
const (
	pagesFrom    = 100          // unacked messages
	pageSize     = redriveBatch // since a discard may ack a whole page at once
	maxPagedBody = 256 << 10    // on average; a page is kept in memory
	pageTimeout  = 30 * time.Second
	pagePoll     = 100 * time.Millisecond
)

// wantsPage reports whether the scan is long, and has use for a whole page.
func (s *scan) wantsPage() bool {
	// A queue whose arguments weren't checked may requeue at its end. The next scan would then skip
	// what this one took beyond its limit.
	nearLimit := s.queue.unlimited && s.filter.LimitReached(s.selected+pageSize-1)
	// Thus no page goes beyond the count at the start, and a classic queue is asked only once in a while.
	aligned := s.left%pageSize == 0
	return len(s.unacked) >= pagesFrom && aligned && !nearLimit && s.bodyBytes <= s.fetched*maxPagedBody
}

// takePage returns no messages if the scan has to use basic.get.
func (s *scan) takePage(ctx context.Context) ([]amqp.Delivery, error) {
	if !s.wantsPage() {
		return nil, nil
	}
	// Only a page that was read to its end can go back in order.
	grace, cancel := withGrace(ctx)
	defer cancel()
	tag := fmt.Sprint("idem-scan-", s.fetched)
	page, err := adapter.Open(grace, func() ([]amqp.Delivery, error) { return s.consumePage(tag) }, func([]amqp.Delivery) {})
	s.holdsPages = s.holdsPages || len(page) > 0 || err != nil // a failed page's consumer may be cancelled too
	if err != nil {
		s.disconnect(ctx) // or the page's consumer would get what the scan requeues
		return nil, cmp.Or(ctx.Err(), err)
	}
	return page, nil
}

func (s *scan) consumePage(tag string) ([]amqp.Delivery, error) {
	// Only a quorum queue with a leader counts the scan's gets as consumers. A classic queue must get no
	// consumer: with auto-delete, the cancel would delete the queue and all dead letters.
	state, err := s.inspect()
	if err != nil || state.Consumers < pagesFrom || state.Messages <= pageSize {
		return nil, err
	}
	if err := s.channel.Qos(pageSize, 0, false); err != nil {
		return nil, err
	}
	deliveries, err := s.channel.Consume(s.queue.from, tag, false, false, false, false, nil)
	if err != nil {
		return nil, err
	}
	page, err := s.fillPage(deliveries)
	if err != nil {
		return nil, err
	}
	if err := s.channel.Cancel(tag, false); err != nil {
		return nil, err
	}
	for msg := range deliveries { // those that came just before the cancel
		page = append(page, msg)
	}
	return page, nil
}

// fillPage waits until the page is full, or another reader has emptied the queue. An earlier cancel
// would shuffle the messages that are on their way.
func (s *scan) fillPage(deliveries <-chan amqp.Delivery) (page []amqp.Delivery, _ error) {
	for latest := time.Now(); len(page) < pageSize; {
		select {
		case msg, ok := <-deliveries:
			if !ok {
				return nil, errors.New("the connection was lost, or the broker has cancelled the consumer")
			}
			page, latest = append(page, msg), time.Now()
		case <-time.After(pagePoll):
			if time.Since(latest) > pageTimeout {
				return nil, fmt.Errorf("the queue has delivered nothing for %v; it may have no leader", pageTimeout)
			}
			state, err := s.inspect()
			emptied := state.Messages == 0 && state.Consumers > 0 // without a leader both are 0
			if err != nil || emptied {
				return page, err
			}
		}
	}
	return page, nil
}

func (s *scan) inspect() (amqp.Queue, error) {
	return s.channel.QueueDeclarePassive(s.queue.from, true, false, false, false, nil)
}
