package idemtest

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter/adaptertest"
	"github.com/idem-go/idem/internal/backoff"
)

// runFaults are the ways in which an orderedQueue breaks the rules.
type runFaults struct {
	readsAhead, extendsNothing, requeuesNothing, newestFirst bool
	requeuesLast, watchesOnlyIfIdle, trustsSilence           bool
}

// orderedQueue is a queue in memory with an ack deadline, in which a message keeps its place.
type orderedQueue struct {
	runFaults
	deadline     time.Duration
	down, frozen atomic.Bool

	mu        sync.Mutex
	ready     []placedMessage
	published int
}

type placedMessage struct {
	id    string
	place int
}

func newOrderedConsumer(f runFaults) Consumer[*timedDelivery] {
	q := &orderedQueue{runFaults: f, deadline: long}
	fault := func(flag *atomic.Bool) func(testing.TB) func() {
		return func(testing.TB) func() {
			flag.Store(true)
			return func() { flag.Store(false) }
		}
	}
	return Consumer[*timedDelivery]{
		Publish: q.publish, PublishInOrder: q.publish, Run: q.run, Disconnect: fault(&q.down), Freeze: fault(&q.frozen),
		ShortenDeadline: func(testing.TB) time.Duration { q.deadline = 3 * time.Second; return q.deadline },
		Undelivered: func(testing.TB) int {
			q.mu.Lock()
			defer q.mu.Unlock()
			return len(q.ready)
		},
	}
}

func (q *orderedQueue) publish(_ testing.TB, ids ...string) {
	for _, id := range ids {
		if q.published++; q.newestFirst {
			q.put(placedMessage{id, -q.published})
		} else {
			q.put(placedMessage{id, q.published})
		}
	}
}

func (q *orderedQueue) put(msg placedMessage) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.ready = append(q.ready, msg)
	slices.SortFunc(q.ready, func(a, b placedMessage) int { return cmp.Compare(a.place, b.place) })
}

// take returns nil if no message is ready.
func (q *orderedQueue) take() *timedDelivery {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.ready) == 0 {
		return nil
	}
	msg, d := q.ready[0], &timedDelivery{queue: q}
	if q.ready = q.ready[1:]; q.readsAhead && len(q.ready) > 0 {
		q.ready = q.ready[:len(q.ready)-1]
	}
	if q.requeuesLast {
		msg.place += 1000
	}
	d.id, d.expiry = msg.id, time.AfterFunc(q.deadline, func() { d.lost.Store(true); q.put(msg) })
	d.apply = func(o idem.Outcome) {
		if d.expiry.Stop() && o == idem.Requeue && !q.requeuesNothing {
			q.put(msg)
		}
	}
	return d
}

func (q *orderedQueue) run(ctx context.Context, r *idem.Receiver[*timedDelivery], workers int) error {
	link := r.NewLink("toy")
	defer link.Close()
	go func() {
		for backoff.Sleep(ctx, short) {
			switch {
			case !q.down.Load() && (!q.frozen.Load() || q.trustsSilence):
				link.Up(ctx)
			case !q.watchesOnlyIfIdle || r.Status().Running < workers:
				link.Down(ctx, errToyDown)
			}
		}
	}()
	return r.Consume(ctx, workers, func(ctx context.Context) (*timedDelivery, error) {
		for backoff.Sleep(ctx, short) {
			if d := q.take(); d != nil {
				return d, nil
			}
		}
		return nil, ctx.Err()
	})
}

type timedDelivery struct {
	toyDelivery
	queue  *orderedQueue
	expiry *time.Timer
	lost   atomic.Bool
}

func (d *timedDelivery) Lost() bool { return d.lost.Load() }

func (d *timedDelivery) Extend(context.Context) time.Duration {
	if !d.queue.extendsNothing && d.expiry.Stop() {
		d.expiry.Reset(d.queue.deadline)
	}
	return d.queue.deadline / 3
}

func TestAThoroughAdapter(t *testing.T) {
	adaptertest.Simulate(t)
	TestRun(t, func(testing.TB) Consumer[*timedDelivery] { return newOrderedConsumer(runFaults{}) })
}

func TestWrongRunsFail(t *testing.T) {
	type check = consumerCheck[*timedDelivery]
	for name, test := range map[string]struct {
		faults runFaults
		check  func(*check)
	}{
		"it reads beyond MaxUnsettled":       {runFaults{readsAhead: true}, (*check).maxUnsettled},
		"it extends no deadline":             {runFaults{extendsNothing: true}, (*check).extensions},
		"a stop leaves it to the deadline":   {runFaults{requeuesNothing: true}, (*check).stopRequeues},
		"a failed message is overtaken":      {runFaults{newestFirst: true}, (*check).orderAfterFailure},
		"the outcome Requeue is overtaken":   {runFaults{newestFirst: true}, (*check).orderAfterOutcome},
		"the handler's requeue is overtaken": {runFaults{requeuesNothing: true}, (*check).orderAfterRequeue},
		"a stop requeues to the end":         {runFaults{requeuesLast: true}, (*check).orderAfterRestarts},
		"only a fetch notices an outage":     {runFaults{watchesOnlyIfIdle: true}, (*check).busyOutage},
		"silence looks like an empty queue":  {runFaults{trustsSilence: true}, (*check).silence},
	} {
		t.Run(name, func(t *testing.T) {
			require.True(t, fails(t, func(t testing.TB) { test.check(newConsumerCheck(t, newOrderedConsumer(test.faults))) }))
		})
	}
}
