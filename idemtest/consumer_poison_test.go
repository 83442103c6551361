package idemtest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter/adaptertest"
	"github.com/idem-go/idem/internal/testkit"
)

// poisonFaults are the ways in which a limitedQueue breaks the rules.
type poisonFaults struct{ dropsRejected, keepsPoison, hidesLimit bool }

// limitedQueue is a queue in memory that dead-letters at its delivery limit.
type limitedQueue struct {
	poisonFaults
	ready chan toyMessage
	dead  testkit.List
}

const toyLimit = 3

func newLimitedConsumer(f poisonFaults) Consumer[*limitedDelivery] {
	q := &limitedQueue{poisonFaults: f, ready: make(chan toyMessage, 100)}
	return Consumer[*limitedDelivery]{
		Publish: func(_ testing.TB, ids ...string) {
			for _, id := range ids {
				q.ready <- toyMessage{id: id}
			}
		},
		Run: func(ctx context.Context, r *idem.Receiver[*limitedDelivery], workers int) error {
			return r.Consume(ctx, workers, q.next)
		},
		DeadLetters:     func(testing.TB) []string { return q.dead.Items() },
		LimitDeliveries: func(testing.TB) int { return toyLimit },
	}
}

func (q *limitedQueue) next(ctx context.Context) (*limitedDelivery, error) {
	select {
	case msg := <-q.ready:
		msg.deliveries++
		apply := func(o idem.Outcome) { q.settle(msg, o) }
		return &limitedDelivery{toyDelivery{id: msg.id, apply: apply}, q.poisonFaults, msg.deliveries == toyLimit}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (q *limitedQueue) settle(msg toyMessage, o idem.Outcome) {
	switch {
	case o == idem.Ack, o == idem.Reject && q.dropsRejected:
	case o == idem.Reject, msg.deliveries == toyLimit:
		q.dead.Add(msg.id)
	default:
		q.ready <- msg
	}
}

type limitedDelivery struct {
	toyDelivery
	poisonFaults
	last bool
}

func (d *limitedDelivery) Last() bool             { return d.last && !d.hidesLimit }
func (d *limitedDelivery) CountsDeliveries() bool { return !d.hidesLimit }

func (d *limitedDelivery) BrokerDeadLetters() (enabled, onNextRequeue bool) {
	return !d.keepsPoison && !d.hidesLimit, d.last
}

func TestPoisonThatLeaves(t *testing.T) {
	adaptertest.Simulate(t)
	TestPoison(t, func(testing.TB) Consumer[*limitedDelivery] { return newLimitedConsumer(poisonFaults{}) })
}

func TestWrongPoisonHandlingFails(t *testing.T) {
	t.Parallel()
	type check = consumerCheck[*limitedDelivery]
	for name, test := range map[string]struct {
		faults poisonFaults
		check  func(*check)
	}{
		"failed messages vanish":      {poisonFaults{dropsRejected: true}, (*check).poisonFails},
		"a rejected message vanishes": {poisonFaults{dropsRejected: true}, (*check).poisonRejectedInGroup},
		"requeued messages stay":      {poisonFaults{keepsPoison: true}, (*check).poisonRequeued},
		"a group stalls":              {poisonFaults{keepsPoison: true}, (*check).poisonRequeuedInGroup},
		"held messages stay":          {poisonFaults{keepsPoison: true}, (*check).poisonHeld},
		"an outage uses up the limit": {poisonFaults{hidesLimit: true}, (*check).outageIsNoPoison},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			require.True(t, fails(t, func(t testing.TB) {
				c := newConsumerCheck(t, newLimitedConsumer(test.faults))
				c.patience = time.Second / 2 // the poison is retried all that time
				test.check(c)
			}))
		})
	}
}
