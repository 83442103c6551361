package simulation

import (
	"context"
	"errors"
	"slices"

	"github.com/idem-go/idem/idemoutbox"
)

// flaw is why a message can't be published.
type flaw string

const (
	isNacked     flaw = "is nacked"
	isRefused    flaw = "is refused for good"
	getsNoReply  flaw = "gets no reply"
	causesPanic  flaw = "makes Publish panic"
	hasBadResult flaw = "makes Publish return too few results"
)

var flaws = []flaw{isNacked, isNacked, isRefused, isRefused, getsNoReply, causesPanic, hasBadResult}

// untilFixed is a value of entry.flawed that counting down never brings to 0.
const untilFixed = -1

var errNacked = errors.New("the broker doesn't take the message")

func (c *relayCluster) entryOf(m idemoutbox.Message) *entry {
	return c.entries[slices.IndexFunc(c.entries, func(e *entry) bool { return e.ID == m.ID })]
}

// nextFlaw returns what is wrong with this attempt to publish e, or "".
func (c *relayCluster) nextFlaw(e *entry) flaw {
	if c.fixed || e.flawed == 0 {
		return ""
	}
	e.flawed--
	c.note("broker: %v %s", e, e.flaw)
	return e.flaw
}

// publish is the process's Publisher.
func (p *relayProcess) publish(ctx context.Context, msgs []idemoutbox.Message) []error {
	p.mu.Lock()
	defer p.mu.Unlock()
	results := make([]error, len(msgs))
	if p.dead {
		return results
	}
	var batch, accepted []*entry
	for _, m := range msgs {
		batch = append(batch, p.cluster.entryOf(m))
	}
	p.note("%v publishes %v", p, batch)
	p.checkBatch(batch)

	waits := false
	for i, e := range batch {
		switch p.cluster.nextFlaw(e) {
		case causesPanic:
			panic(errNacked)
		case hasBadResult:
			return results[1:]
		case isNacked:
			results[i] = errNacked
		case isRefused:
			results[i], e.refused = idemoutbox.Permanent(errNacked), true
		case getsNoReply:
			results[i], waits = context.DeadlineExceeded, true
		default:
			accepted = append(accepted, e)
		}
	}
	if err := p.replica.brokerLink.write(ctx, func() { p.cluster.arrive(accepted) }); err != nil {
		p.note("%v gets no confirmation of %v: %v", p, batch, err)
		return slices.Repeat([]error{err}, len(msgs))
	}
	if waits {
		_ = p.replica.brokerLink.hang(ctx)
	}
	for _, e := range accepted {
		e.confirmedTo, e.confirmedAt = p, p.now()
		p.unreported[e.ID]++
	}
	return results
}

func (c *relayCluster) arrive(batch []*entry) {
	c.note("broker: %v arrive", batch)
	for _, e := range batch {
		c.checkOrder(e)
		e.arrived = true
	}
	if c.failoverDue && !c.reached(c.Storm) {
		c.failoverDue = false
		c.promoteStandby()
	}
}
