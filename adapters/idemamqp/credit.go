package idemamqp

import (
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/idem-go/idem"
	amqp "github.com/rabbitmq/amqp091-go"
)

// credit lets messages arrive while the prefetch is taken up by kept ones: messages that fail, and
// are too near the delivery limit to be requeued.
//
// The prefetch of a running consumer can't be changed, so credit adds consumers to the channel.
// The first one stays until the stop. Cancelling it would delete an auto-delete queue, and hand a
// single-active queue to its standby.
type credit struct {
	session *session
	extra   atomic.Int64  // the prefetch of all extra consumers
	changed chan struct{} // asks for adjust

	mu   sync.Mutex        // protects kept
	kept map[uint64]string // the consumer tag of each kept message, by delivery tag

	// Only for manageConsumers, and for others after it has returned.
	consumers []extraConsumer
	started   int // how many there have been
}

type extraConsumer struct {
	tag      string
	prefetch int
}

func newCredit(s *session) *credit {
	return &credit{session: s, changed: make(chan struct{}, 1), kept: make(map[uint64]string)}
}

// total returns how many unsettled messages the broker allows the session.
func (c *credit) total() int { return c.session.consumer.prefetch + int(c.extra.Load()) }

func (c *credit) keep(msg *amqp.Delivery) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.kept[msg.DeliveryTag] = msg.ConsumerTag
	c.wake()
}

func (c *credit) settled(msg *amqp.Delivery) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.kept, msg.DeliveryTag)
	c.wake()
}

func (c *credit) wake() {
	select {
	case c.changed <- struct{}{}:
	default:
	}
}

// reserve returns how much room is too little. Two consumers with room get messages out of order, so
// a single worker adds one only when the others are full.
func (c *credit) reserve() int {
	if c.session.consumer.ordered {
		return 0
	}
	return c.session.consumer.prefetch / 2
}

// adjust keeps more than the reserve for the messages that aren't kept.
func (c *credit) adjust() error {
	kept := c.keptByConsumer()
	spare := c.total() - kept[consumerTag] - c.reserve()
	for _, extra := range c.consumers {
		spare -= kept[extra.tag]
	}
	if spare <= 0 {
		return c.grow()
	}
	for i, extra := range c.consumers {
		if kept[extra.tag] == 0 && spare > extra.prefetch {
			c.wake() // there may be more to cancel
			return c.cancel(i)
		}
	}
	return nil
}

func (c *credit) keptByConsumer() map[string]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	counts := make(map[string]int)
	for _, tag := range c.kept {
		counts[tag]++
	}
	return counts
}

// grow adds a consumer, but not during an outage: more messages would only use up their deliveries too.
func (c *credit) grow() error {
	owner := c.session.consumer
	prefetch := min(owner.prefetch, owner.maxCredit-c.total())
	if prefetch == 0 || owner.extraRefused.Load() || idem.IsTransient(owner.status().LastError) {
		return nil
	}
	c.started++
	tag := consumerTag + "-" + strconv.Itoa(c.started)
	msgs, err := c.session.consume(tag, prefetch, nil)
	if replyCode(err) == amqp.NotAllowed { // this has closed the connection, which costs each message a delivery
		owner.extraRefused.Store(true)
		owner.log(slog.LevelWarn, "idemamqp: the broker refuses another consumer, so the prefetch won't grow", "error", err)
	}
	if err != nil {
		return err
	}
	c.consumers = append(c.consumers, extraConsumer{tag, prefetch})
	c.extra.Add(int64(prefetch))
	go c.session.readExtra(msgs)
	return nil
}

// cancel ends an extra consumer. The messages that it has delivered can still be settled.
func (c *credit) cancel(i int) error {
	extra := c.consumers[i]
	c.consumers = slices.Delete(c.consumers, i, i+1)
	c.extra.Add(-int64(extra.prefetch))
	return c.session.channel.Cancel(extra.tag, false)
}

// stop cancels the extra consumers for good, and reports whether there has ever been one.
func (c *credit) stop() (grown bool, err error) {
	for len(c.consumers) > 0 && err == nil {
		err = c.cancel(0)
	}
	return c.started > 0, err
}
