package idemtest

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/adapter/adaptertest"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/stretchr/testify/require"
)

// adapterFaults are the ways in which a toyAdapter breaks the rules.
type adapterFaults struct {
	dropsSilently, losesLastAcks, hidesLastAcks, failsAtStop   bool
	neverUp, staysUp, silent, floodsLog, quits, quitsWithError bool
}

// toyAdapter is a queue in memory, with its adapter.
type toyAdapter struct {
	adapterFaults
	queue   chan toyMessage
	limit   int
	unacked atomic.Int64
	down    atomic.Bool
}

type toyMessage struct {
	id         string
	deliveries int
}

func newToyConsumer(f adapterFaults) Consumer[*toyDelivery] {
	a := &toyAdapter{adapterFaults: f, queue: make(chan toyMessage, 100)}
	return Consumer[*toyDelivery]{
		Publish: func(_ testing.TB, ids ...string) {
			for _, id := range ids {
				a.unacked.Add(1)
				a.queue <- toyMessage{id: id}
			}
		},
		Run:             a.run,
		Remaining:       func(testing.TB) int { return int(a.unacked.Load()) },
		LimitDeliveries: func(testing.TB) int { a.limit = 3; return a.limit },
		Misconfigure:    func(testing.TB) { a.down.Store(true) },
		Disconnect: func(testing.TB) func() {
			a.down.Store(true)
			return func() { a.down.Store(false) }
		},
	}
}

var errToyDown = errors.New("the broker is down")

func (a *toyAdapter) run(stopCtx context.Context, r *idem.Receiver[*toyDelivery], workers int) error {
	link := r.NewLink("toy")
	defer link.Close()
	warnOnce := sync.OnceFunc(func() { r.Logger.Warn("down") })
	err := r.Consume(stopCtx, workers, func(ctx context.Context) (*toyDelivery, error) {
		for backoff.Sleep(ctx, short/5) {
			switch {
			case !a.down.Load():
				if !a.neverUp {
					link.Up(ctx)
				}
				if len(a.queue) > 0 {
					return a.deliver(stopCtx, r), nil
				}
			case a.quits, a.quitsWithError:
				return nil, errToyDown
			case a.staysUp:
				warnOnce()
			case !a.silent:
				link.Down(ctx, errToyDown)
				for i := 0; a.floodsLog && i < 10; i++ {
					r.Logger.Warn("down")
				}
			}
		}
		return nil, ctx.Err()
	})
	switch {
	case a.quits:
		return nil
	case a.failsAtStop:
		return stopCtx.Err()
	}
	return err
}

func (a *toyAdapter) deliver(stopCtx context.Context, r *idem.Receiver[*toyDelivery]) *toyDelivery {
	msg := <-a.queue
	msg.deliveries++
	return &toyDelivery{id: msg.id, apply: func(o idem.Outcome) {
		stopping := stopCtx.Err() != nil
		switch {
		case o == idem.Ack && stopping && a.losesLastAcks:
			a.queue <- msg
		case o == idem.Ack && stopping && a.hidesLastAcks: // until an ack deadline that is far away
		case o != idem.Requeue:
			a.unacked.Add(-1)
		case msg.deliveries != a.limit:
			a.queue <- msg
		case a.dropsSilently:
			r.Logger.Warn("a warning is not enough")
		default:
			r.Logger.Error("dropped")
		}
	}}
}

type toyDelivery struct {
	id      string
	apply   func(idem.Outcome)
	settled atomic.Uint32
}

func (d *toyDelivery) Identity() (idem.Identity, error)     { return idem.ID(d.id), nil }
func (d *toyDelivery) Ack(context.Context) error            { return d.settle(idem.Ack) }
func (d *toyDelivery) Requeue(context.Context, error) error { return d.settle(idem.Requeue) }
func (d *toyDelivery) Reject(context.Context, error) error  { return d.settle(idem.Reject) }
func (d *toyDelivery) Settled() idem.Outcome                { return idem.Outcome(d.settled.Load()) }
func (d *toyDelivery) Lost() bool                           { return false }

func (d *toyDelivery) settle(o idem.Outcome) error {
	if d.settled.CompareAndSwap(0, uint32(o)) {
		d.apply(o)
	}
	return nil
}

func TestAnAdapterThatFollowsTheRules(t *testing.T) {
	adaptertest.Simulate(t)
	TestConsumer(t, func(testing.TB) Consumer[*toyDelivery] { return newToyConsumer(adapterFaults{}) })
}

func TestWrongAdaptersFail(t *testing.T) {
	t.Parallel()
	type check = consumerCheck[*toyDelivery]
	for name, test := range map[string]struct {
		faults adapterFaults
		check  func(*check)
	}{
		"requeues use up the limit":          {adapterFaults{dropsSilently: true}, (*check).requeues},
		"hold timeouts use up the limit":     {adapterFaults{dropsSilently: true}, (*check).holdTimeouts},
		"restarts use up the limit":          {adapterFaults{dropsSilently: true}, (*check).restarts},
		"the last acks are lost":             {adapterFaults{losesLastAcks: true}, (*check).cleanStops},
		"lost acks show only much later":     {adapterFaults{hidesLastAcks: true}, (*check).cleanStops},
		"a clean stop is an error":           {adapterFaults{failsAtStop: true}, (*check).idle},
		"it never reports that it consumes":  {adapterFaults{neverUp: true}, (*check).idle},
		"it looks healthy in an outage":      {adapterFaults{staysUp: true}, (*check).outage},
		"it floods the log":                  {adapterFaults{floodsLog: true}, (*check).outage},
		"an outage ends it":                  {adapterFaults{quitsWithError: true}, (*check).outage},
		"it waits for the broker in silence": {adapterFaults{silent: true}, (*check).outageAtStart},
		"it returns nil for a missing queue": {adapterFaults{quits: true}, (*check).misconfigured},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			require.True(t, fails(t, func(t testing.TB) { test.check(newConsumerCheck(t, newToyConsumer(test.faults))) }))
		})
	}
}
