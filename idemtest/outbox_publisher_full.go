package idemtest

import (
	"context"
	"testing"
	"time"

	"github.com/idem-go/idem/idemoutbox"
)

// TestFullDestination tests that what a publisher confirms can be read back, also when its
// destination is full, and that a full destination parks nothing.
//
// The topic of the setup takes at most 20 messages, or none, until makeRoom is called.
func TestFullDestination(t *testing.T, setup PublisherSetup, makeRoom func()) {
	t.Helper()
	newPublisherTest(t, setup).fullDestination(makeRoom)
}

func (p *publisherTest) fullDestination(makeRoom func()) {
	const attempts = 3 // a broker may take the retry of a refused message for a duplicate
	msgs := p.messages(30)
	left := msgs
	for range attempts {
		left = p.unconfirmed(left)
	}
	if len(left) == 0 {
		p.Fatalf("all %d messages were confirmed, though the destination has no room for them", len(msgs))
	}
	makeRoom()
	if parked := p.relay(left); len(parked) > 0 {
		p.Fatalf("the messages %q failed permanently, though there is room again", parked)
	}
	p.expect(msgs...)
}

// unconfirmed publishes msgs once, and returns those that have to be retried.
func (p *publisherTest) unconfirmed(msgs []idemoutbox.Message) (left []idemoutbox.Message) {
	p.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, time.Second) // a client may wait for room
	defer cancel()
	for i, err := range p.publish(ctx, msgs) {
		if idemoutbox.IsPermanent(err) {
			p.Fatalf("Publish to a full destination returned the permanent error %v", err)
		}
		if err != nil {
			left = append(left, msgs[i])
		}
	}
	return left
}
