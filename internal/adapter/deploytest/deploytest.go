// Package deploytest takes an adapter through a rolling deploy.
package deploytest

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter/adaptertest"
	"github.com/idem-go/idem/internal/testkit"
)

// Queue is a queue that nobody else uses. Its ack deadline or session timeout should outlast
// [testkit.Patience], or a message that a stop has left behind passes for one that it has handed over.
type Queue[D idem.Delivery] struct {
	// Publish sends a message whose delivery has this id.
	Publish func(id string)
	// Run is one replica, wired as in the adapter's README. Two calls run at once.
	Run func(ctx context.Context, r *idem.Receiver[D]) error
	// Remaining returns how many messages are not acked or committed.
	Remaining func() int
	// Held is for a broker that keeps sending to a stopping replica. It reports whether the broker
	// has sent the new messages, which may then wait for the end of the stop.
	Held func() bool
}

// Check stops a replica during a handler, and publishes new messages. An idle replica must handle them
// all while that handler runs or, with Held, once the stop has ended. No message may run twice.
func Check[D idem.Delivery](t *testing.T, q Queue[D]) {
	t.Helper()
	finished, finish := context.WithCancel(t.Context())
	defer finish()
	old := start(t, q, func() { <-finished.Done() })
	q.Publish("running")
	testkit.Eventually(t, "the old replica runs a handler", func() bool { return len(old.runs.Items()) > 0 })
	idle := start(t, q, func() {})

	old.cancel()
	ids := adaptertest.IDs(20)
	for _, id := range ids {
		q.Publish(id)
	}
	handedOver := func() bool { return len(idle.runs.Items()) >= len(ids) }
	if q.Held == nil {
		testkit.Eventually(t, "the idle replica handles the new messages during the stop", handedOver)
	} else {
		testkit.Eventually(t, "the broker sends the new messages", q.Held)
	}
	finish()
	old.stop(t, "running")
	testkit.Eventually(t, "the idle replica handles the new messages after the stop", handedOver)
	testkit.Eventually(t, "the broker has all acks", func() bool { return q.Remaining() == 0 })
	idle.stop(t, ids...)
}

type replica struct {
	runs   testkit.List
	cancel context.CancelFunc
	wait   func() error
}

// start returns a replica that is consuming. It has no guard, which would hide a second delivery, and
// a Drain that no slow machine uses up.
func start[D idem.Delivery](t *testing.T, q Queue[D], work func()) *replica {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	p := &replica{cancel: cancel}
	r := &idem.Receiver[D]{MaxAttempts: 10, Drain: time.Hour, Handle: func(_ context.Context, d D) error {
		identity, err := d.Identity()
		p.runs.Add(identity.ID)
		work()
		return err
	}}
	p.wait = testkit.Start(t, func(context.Context) error { return q.Run(ctx, r) })
	testkit.Eventually(t, "a replica is consuming", func() bool { return r.Status().Consuming })
	return p
}

// stop expects that the replica has run these messages, once each.
func (p *replica) stop(t *testing.T, want ...string) {
	t.Helper()
	p.cancel()
	if err := p.wait(); err != nil {
		t.Fatalf("Run returned %v after a clean stop", err)
	}
	if got := p.runs.Items(); !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
		t.Fatalf("a replica ran %q; want %q, once each", got, want)
	}
}
