package idemamqp

import (
	"regexp"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newLimitedQueue returns a quorum queue with the defaults of RabbitMQ 4. For 3.x they have to be
// spelled out, to the broker and to Run.
func newLimitedQueue(t *testing.T) (*queue, []Option) {
	q := newBareQueue(t)
	if majorVersion(q.conn) >= 4 {
		q.declareWith(q.name, amqp.Table{"x-queue-type": "quorum"})
		return q, nil
	}
	q.declareWith(q.name, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 20})
	return q, []Option{WithDeliveryLimit(20)}
}

const nearLimitLine = `level=ERROR msg="idemamqp: messages are nearing`

var exceededLine = regexp.MustCompile(`level=ERROR msg="idemamqp: a message has exceeded.* id=(\S+)`)

// loggedAsDropped returns the ids of the messages that have exceeded the limit, by the log.
func (b *books) loggedAsDropped() (ids []string) {
	for _, match := range exceededLine.FindAllStringSubmatch(b.log.String(), -1) {
		ids = append(ids, match[1])
	}
	return ids
}

func TestRequeuesStopShortOfTheDeliveryLimit(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		err  error
		hold time.Duration
	}{
		"the outcome Requeue": {err: idem.WithOutcome(errHandler, idem.Requeue)},
		"HoldTimeout":         {err: errHandler, hold: 10 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			q, opts := newLimitedQueue(t)
			b := newBooks(t, func(d *Delivery, run int) error {
				if run < 30 {
					return test.err
				}
				assert.Equal(t, 10, d.redeliveries)
				return nil
			})
			b.HoldTimeout, b.Backoff = test.hold, func(int) time.Duration { return test.hold }
			q.publish(ids(20)...)
			q.run(b.Receiver, dial, opts...)
			testkit.Eventually(q, "all handled", b.has(b.handled, 20))
			assert.True(t, b.hasLogged(nearLimitLine))
			assert.Empty(t, b.loggedAsDropped())
		})
	}
}

// restart starts and stops a consumer whose first message blocks the others.
func (q *queue) restart(times, messages int, opts ...Option) *books {
	b := newBooks(q, fail)
	b.Group, b.Backoff = oneGroup, anHour
	for range times {
		stop := q.run(b.Receiver, dial, opts...)
		testkit.Eventually(q, "all delivered", func() bool { s := b.Status(); return s.BackingOff+s.Waiting == messages })
		require.NoError(q, stop())
	}
	return b
}

func TestEachMessageThatRestartsDropIsLogged(t *testing.T) {
	t.Parallel()
	q, opts := newLimitedQueue(t)
	q.publish(ids(30)...)
	b := q.restart(20, 30, opts...)
	assert.True(t, b.hasLogged(nearLimitLine))
	assert.Empty(t, b.loggedAsDropped())
	q.holds(q.name, 30)

	assert.ElementsMatch(t, ids(30), q.restart(1, 30, opts...).loggedAsDropped())
	q.empty()
}

func TestPrefetchedMessagesAreLoggedThoughTheReceiverNeverSawThem(t *testing.T) {
	t.Parallel()
	q := newQueueWith(t, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 1})
	q.publish(ids(10)...)
	b := newBooks(t, nil)
	c := q.consumer(b.Receiver, WithDeliveryLimit(1))
	for range 2 {
		_, err := c.next(t.Context())
		require.NoError(t, err)
		testkit.Eventually(q, "prefetch", func() bool { return c.session.received.Load() == 10 })
		c.disconnect()
	}
	assert.ElementsMatch(t, ids(10), b.loggedAsDropped())
}

func TestDroppedMessagesAreLoggedWithTheProgramsIDs(t *testing.T) {
	t.Parallel()
	q := newQueueWith(t, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 1})
	q.publish("seen", "prefetched", "malformed")
	b := newBooks(t, nil)
	c := q.consumer(b.Receiver, WithDeliveryLimit(1), WithID(func(msg *amqp.Delivery) string {
		if msg.MessageId == "malformed" {
			panic(errHandler)
		}
		return "order-" + msg.MessageId
	}))
	for range 2 {
		d, err := c.next(t.Context())
		require.NoError(t, err)
		_, err = d.Identity()
		require.NoError(t, err)
		testkit.Eventually(q, "prefetch", func() bool { return c.session.received.Load() == 3 })
		c.disconnect()
	}
	assert.ElementsMatch(t, []string{"order-seen", "order-prefetched", "malformed"}, b.loggedAsDropped())
}

func TestEachMessageThatConsumerTimeoutsDropIsLogged(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	q := newBareQueue(t)
	q.needsRabbitMQ4()
	q.declareWith(q.name, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 1, "x-consumer-timeout": 500})
	b := newBooks(t, fail)
	b.Group, b.Backoff = oneGroup, anHour
	q.publish(ids(30)...)
	q.run(b.Receiver, dial, WithDeliveryLimit(1))
	// With its default channel_tick_interval, the broker looks for timeouts once a minute.
	require.Eventually(t, func() bool { return len(b.loggedAsDropped()) == 30 }, 3*time.Minute, 10*time.Millisecond)
	assert.ElementsMatch(t, ids(30), b.loggedAsDropped())
}

func TestADeclaredQueueSurvivesRestartsAndALongOutage(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	q := newDeclaredQueue(t)
	q.publish(ids(20)...)
	assert.NotContains(t, q.restart(25, 20, WithDeclare()).log.String(), "level=ERROR")

	const holdTimeouts = int(6 * time.Hour / (15 * time.Minute))
	b := newBooks(t, func(d *Delivery, _ int) error {
		if d.redeliveries <= 25+holdTimeouts {
			return idem.Transient(errHandler)
		}
		return nil
	})
	b.MaxAttempts, b.HoldTimeout = 5, 20*time.Millisecond
	stop := q.run(b.Receiver, dial, WithDeclare())
	testkit.Eventually(q, "all handled", b.has(b.handled, 20))
	require.NoError(t, stop())
	assert.NotContains(t, b.log.String(), "level=ERROR")
	assert.Zero(t, q.state(q.dead).Messages)
}

// With a prefetch of 1, only the message that kills the process is counted.
func TestAPrefetchOfOneSinglesOutAMessageThatKillsTheProcess(t *testing.T) {
	t.Parallel()
	q := newBareQueue(t)
	q.declareWith(q.dead, nil)
	q.declareWith(q.name, amqp.Table{
		"x-queue-type": "quorum", "x-delivery-limit": 3, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": q.dead,
	})
	q.publish("a", "killer", "b")
	q.restart(3, 3)
	proxy, dial := proxied(t)
	b := newBooks(t, func(d *Delivery, _ int) error {
		if d.Msg().MessageId != "killer" {
			return nil
		}
		proxy.Cut() // all that the broker sees of a crash
		<-d.WaitContext().Done()
		return errHandler
	})
	q.run(b.Receiver, dial, WithPrefetch(1))
	testkit.Eventually(q, "the others handled", b.has(b.handled, 2))
	assert.Equal(t, "killer", q.take(q.dead, 1)[0].MessageId)
}

func TestTheAssumedLimit(t *testing.T) {
	for count, near := range map[int]bool{0: false, 9: false, 10: true, 20: true, 21: false} {
		assert.Equal(t, near, newDeliveryLimit(nil, 4, nil).isNear(count), count)
		assert.False(t, newDeliveryLimit(nil, 3, nil).isNear(count), count)
	}
	copied := amqp.Delivery{Headers: amqp.Table{deliveryCountHeader: int64(15)}}
	assert.Zero(t, NewDelivery("orders", copied).redeliveries)
}

// declareLimited declares a quorum queue that dead-letters at a limit, and returns what Run needs
// to know of it. Defaults are left to the broker, and to Run.
func (q *queue) declareLimited(limit int, singleActive bool) []Option {
	opts := []Option{WithBrokerDeadLetters()}
	args := amqp.Table{
		"x-queue-type": "quorum", "x-single-active-consumer": singleActive,
		"x-dead-letter-exchange": "", "x-dead-letter-routing-key": q.dead,
	}
	if limit != defaultDeliveryLimit || majorVersion(q.conn) < 4 {
		args["x-delivery-limit"] = limit
		opts = append(opts, WithDeliveryLimit(limit))
	}
	q.declareWith(q.dead, nil)
	q.declareWith(q.name, args)
	return opts
}

func TestTheBrokerDeadLettersPoisonThatFillsThePrefetch(t *testing.T) {
	t.Parallel()
	for failure, hold := range map[error]time.Duration{errRequeue: 0, errHandler: 20 * time.Millisecond} {
		q := newBareQueue(t)
		opts := q.declareLimited(defaultDeliveryLimit, false)
		b := q.poisoned(testPrefetch, always(failure))
		b.HoldTimeout = hold
		q.run(b.Receiver, dial, opts...)
		testkit.Eventually(q, "good messages handled", b.has(b.handled, 2))
		q.holds(q.dead, testPrefetch)
		assert.False(t, b.hasLogged("WithBrokerDeadLetters"))
	}
}

func TestAGroupGoesOnWhenTheBrokerHasDeadLetteredItsHead(t *testing.T) {
	t.Parallel()
	q := newBareQueue(t)
	opts := q.declareLimited(3, true)
	q.publish("poison")
	q.publish(ids(60)...)
	poisonRuns := 0
	b, verify := q.inOrder(60, func(d *Delivery, run int) error {
		if d.Msg().MessageId == "poison" {
			poisonRuns = run
			return errRequeue
		}
		assert.Equal(t, 4, poisonRuns)
		return nil
	})
	q.run(b.Receiver, dial, opts...)
	verify()
	assert.Equal(t, "poison", q.take(q.dead, 1)[0].MessageId)
}

// Without a limit, a quorum queue of RabbitMQ 3 requeues to its end, and never dead-letters.
func TestAGroupKeepsItsOrderWithTheDefaultLimit(t *testing.T) {
	t.Parallel()
	q := newQueueWith(t, amqp.Table{"x-queue-type": "quorum", "x-dead-letter-exchange": "amq.direct"})
	q.publish(ids(2 * testPrefetch)...)
	b, verify := q.inOrder(2*testPrefetch, func(d *Delivery, run int) error {
		if d.Msg().MessageId == ids(1)[0] && run == 1 {
			return errRequeue
		}
		return nil
	})
	q.run(b.Receiver, dial, WithBrokerDeadLetters())
	verify()
}

func TestWithDeclareAloneKeepsAMessageNearTheLimit(t *testing.T) {
	t.Parallel()
	q := newDeclaredQueue(t)
	b := newBooks(t, func(d *Delivery, run int) error {
		if run < 6 {
			return errRequeue
		}
		assert.Equal(t, 2, d.redeliveries)
		return nil
	})
	q.publish("a")
	q.run(b.Receiver, dial, WithDeclare(), WithDeliveryLimit(4))
	testkit.Eventually(q, "message handled", b.has(b.handled, 1))
}
