package idemamqp

import (
	"log/slog"
	"strconv"
	"strings"
	"sync"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter"
	"github.com/idem-go/idem/internal/backoff"
	amqp "github.com/rabbitmq/amqp091-go"
)

// defaultDeliveryLimit is that of quorum queues from RabbitMQ 4.0 on.
const defaultDeliveryLimit = 20

// deliveryLimit watches how close the messages of a session are to the limit at which a quorum
// queue drops them. The queue counts each requeue, and each closed channel for the whole prefetch.
type deliveryLimit struct {
	limit   int  // or NoDeliveryLimit
	assumed bool // the queue may have another one
	report  *limitLog

	mu        sync.Mutex            // protects unsettled
	unsettled map[uint64]redelivery // by tag
}

// redelivery is a message that the queue has counted.
type redelivery struct {
	id    string // the MessageId, until the function of WithID has been called
	count int
}

// limitLog bounds the log lines about the limit, over all sessions of a Run.
type limitLog struct {
	log          func(level slog.Level, text string, args ...any)
	deadLettered bool // the limit deletes nothing, so there is no need to warn of it
	near         backoff.Throttle
	unknown      sync.Once
}

func newDeliveryLimit(configured *int, brokerMajor int, report *limitLog) *deliveryLimit {
	l := &deliveryLimit{limit: NoDeliveryLimit, assumed: configured == nil, report: report, unsettled: make(map[uint64]redelivery)}
	switch {
	case configured != nil:
		l.limit = *configured
	case brokerMajor >= 4:
		l.limit = defaultDeliveryLimit
	}
	return l
}

// deliveryCount returns how many earlier deliveries of msg a quorum queue has counted.
func deliveryCount(msg *amqp.Delivery) int {
	if !msg.Redelivered { // a publisher may have copied the header
		return 0
	}
	count, _ := msg.Headers[deliveryCountHeader].(int64)
	return int(count)
}

// majorVersion returns that of the broker, or 0 if it names none.
func majorVersion(conn *amqp.Connection) int {
	version, _ := conn.Properties["version"].(string)
	major, _, _ := strings.Cut(version, ".")
	n, _ := strconv.Atoi(major)
	return n
}

// isNear reports whether half of the limit is used up. The rest is for what idem can't avoid:
// restarts, lost connections and consumer_timeout.
func (l *deliveryLimit) isNear(count int) bool {
	disproved := l.assumed && count > l.limit
	return l.limit != NoDeliveryLimit && !disproved && 2*count >= l.limit
}

// isReached reports whether one more requeue exceeds the limit.
func (l *deliveryLimit) isReached(count int) bool { return l.isNear(count) && count >= l.limit }

func (l *deliveryLimit) arrived(d *Delivery) {
	if d.redeliveries == 0 {
		return
	}
	r := redelivery{d.msg.MessageId, d.redeliveries}
	if l.isNear(r.count) && !l.report.deadLettered && l.report.near.Allow(adapter.LogInterval) {
		l.logError(r, "idemamqp: messages are nearing the queue's delivery limit, beyond which RabbitMQ dead-letters or deletes them",
			"hint", "if the queue has a dead-letter exchange, pass WithBrokerDeadLetters; otherwise raise the limit, and pass it to WithDeliveryLimit")
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unsettled[d.msg.DeliveryTag] = r
}

// identified records the id under which the program knows a message.
func (l *deliveryLimit) identified(d *Delivery, id string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, ok := l.unsettled[d.msg.DeliveryTag]; ok {
		l.unsettled[d.msg.DeliveryTag] = redelivery{id, d.redeliveries}
	}
}

// abandoned finds the id of a message that the Receiver hasn't seen, if the log may need it.
func (l *deliveryLimit) abandoned(d *Delivery) {
	if l.isNear(d.redeliveries) {
		d.bestID() // if it finds none, the MessageId has to do
	}
}

func (l *deliveryLimit) settled(d *Delivery, outcome idem.Outcome) {
	if d.redeliveries == 0 {
		return
	}
	l.mu.Lock()
	r, ok := l.unsettled[d.msg.DeliveryTag]
	delete(l.unsettled, d.msg.DeliveryTag)
	l.mu.Unlock()
	if ok && outcome == idem.Requeue {
		l.requeued(r)
	}
}

// closed reports the messages that the end of the session has requeued.
func (l *deliveryLimit) closed() {
	l.mu.Lock()
	unsettled := l.unsettled
	l.unsettled = make(map[uint64]redelivery)
	l.mu.Unlock()
	for _, r := range unsettled {
		l.requeued(r)
	}
}

func (l *deliveryLimit) requeued(r redelivery) {
	const routine = 1 // a rolling deployment passes messages on this often
	switch {
	case l.isReached(r.count):
		l.logError(r, "idemamqp: a message has exceeded the queue's delivery limit: RabbitMQ dead-letters it, "+
			"or deletes it if the queue has no dead-letter exchange")
	case l.assumed && r.count > routine && !l.report.deadLettered:
		l.report.unknown.Do(func() {
			l.logError(r, "idemamqp: a message keeps going back to a quorum queue whose delivery limit is unknown, "+
				"so RabbitMQ may drop it; pass WithDeliveryLimit, WithBrokerDeadLetters or WithDeclare")
		})
	}
}

func (l *deliveryLimit) logError(r redelivery, text string, args ...any) {
	l.report.log(slog.LevelError, text, append(args, "id", r.id, "redeliveries", r.count, "limit", l.limit, "assumed", l.assumed)...)
}
