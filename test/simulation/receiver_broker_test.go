package simulation

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/idem-go/idem"
)

// broker has one queue and its dead letters.
type broker struct {
	*cluster
	queue           []*message // in order, with those that are delivered and unsettled
	deadLetters     []*message
	deadLettersBack moment
	owners          map[string]*process // of the groups, on a partitionBroker
}

// message is one publication of a job. The second of job j3 is named j3.2.
type message struct {
	job        *job
	number     int
	published  moment
	redriven   bool
	visible    moment
	deliveries int
	holder     *delivery // nil unless it is delivered
}

func (m *message) String() string { return m.job.name + "." + strconv.Itoa(m.number) }

var (
	errTakenBack     = errors.New("the broker has taken the message back")
	errNoDeadLetters = errors.New("the dead letter can't be written")
)

func newBroker(c *cluster) *broker { return &broker{cluster: c, owners: map[string]*process{}} }

func (b *broker) publish(j *job) *message {
	j.messages++
	m := &message{job: j, number: j.messages, published: b.now()}
	b.note("broker: %v is published in %s", m, cmp.Or(j.group, "no group"))
	b.queue = append(b.queue, m)
	b.changed()
	return m
}

func (b *broker) redrive() {
	for _, m := range b.deadLetters {
		b.note("broker: %v is redriven", m)
		b.publish(m.job).redriven = true
	}
	b.deadLetters = nil
}

// changed wakes the processes that wait for a message.
func (b *broker) changed() {
	for _, p := range b.processes {
		select {
		case p.wake <- struct{}{}:
		default:
		}
	}
}

// offer returns the next message for p, or nil.
func (b *broker) offer(p *process) *message {
	unsettled := count(b.queue, func(m *message) bool { return m.holder != nil && m.holder.process == p })
	if p.dead || p.rebalancing || p.replica.brokerLink.symptom() != healthy || unsettled >= b.Prefetch {
		return nil
	}
	for _, m := range b.queue {
		if m.holder == nil && b.reached(m.visible) && cmp.Or(b.owners[m.job.group], p) == p {
			return m
		}
	}
	return nil
}

func (b *broker) deliver(m *message, p *process) *delivery {
	m.deliveries++
	d := newDelivery(p, m)
	m.holder = d
	switch b.Broker {
	case partitionBroker:
		b.owners[m.job.group] = p
	case deadlineBroker:
		d.deadline = b.after(b.AckDeadline, func() {
			d.checkMissedDeadline()
			b.takeBack(d)
		})
	}
	return d
}

func (b *broker) settle(d *delivery, o idem.Outcome) error {
	switch m := d.message; {
	case m.holder != d:
		return errTakenBack
	case o == idem.Ack:
		b.remove(m)
	case o == idem.Requeue:
		b.requeue(m, b.RequeueDelay)
		b.rewindTo(m)
	case !b.DeadLetterQueue || !b.reached(b.deadLettersBack):
		return errNoDeadLetters
	default:
		b.deadLetter(m)
	}
	return nil
}

func (b *broker) remove(m *message) {
	m.holder, b.queue, b.lastProgress = nil, without(b.queue, m), b.now()
	b.changed()
}

func (b *broker) deadLetter(m *message) {
	b.note("broker: %v is a dead letter", m)
	b.remove(m)
	b.deadLetters = append(b.deadLetters, m)
}

func (b *broker) requeue(m *message, delay time.Duration) {
	switch {
	case m.deliveries != b.DeliveryLimit:
		m.holder, m.visible = nil, b.now()+delay
		b.changed()
		b.after(delay, b.changed)
	case b.BrokerDeadLetters:
		b.deadLetter(m)
	default:
		b.note("broker: %v is dropped at the delivery limit", m)
		m.job.dropped = true
		b.remove(m)
	}
}

// rewindTo has a partitionBroker deliver the later messages of m's group again, after m.
func (b *broker) rewindTo(m *message) {
	if b.Broker != partitionBroker || m.job.group == "" {
		return
	}
	for _, later := range b.queue[slices.Index(b.queue, m):] {
		if later.holder != nil && later.job.group == m.job.group {
			b.takeBack(later.holder)
		}
	}
}

func (b *broker) takeBack(d *delivery) {
	d.lose()
	if b.Broker == partitionBroker {
		d.revoke()
	}
	if d.message.holder == d {
		b.requeue(d.message, 0)
	}
}

// disconnect takes all messages and groups away from p.
func (b *broker) disconnect(p *process) {
	for _, d := range p.deliveries {
		if d.message.holder == d {
			b.takeBack(d)
		}
	}
	maps.DeleteFunc(b.owners, func(_ string, owner *process) bool { return owner == p })
	b.changed()
}

// rebalance is a disconnect that is announced: running handlers may still settle during grace.
func (b *broker) rebalance(p *process, grace time.Duration) {
	p.note("FAULT: %v has to give up its partitions by %.3fs", p, (b.now() + grace).Seconds())
	p.rebalancing = true
	for _, d := range p.held {
		d.lose()
	}
	b.after(grace, func() {
		p.rebalancing = false
		b.disconnect(p)
	})
}
