//go:build go1.25

package receivertest

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/idem-go/idem"
)

// lossyBroker delivers its first available message. At random it misses a deadline, delays a
// redelivery, or refuses a dead letter. The group of a message is its number modulo lossyGroups.
type lossyBroker struct {
	t               *testing.T
	redeliveryTicks int // a redelivery takes fewer

	mu       sync.Mutex
	random   *rand.Rand
	messages [60]lossyMessage
	running  [lossyGroups]bool
	held     int // by the Receiver
}

const (
	lossyGroups = 3
	lossyTick   = 100 * time.Millisecond // all times are multiples, so that events coincide
)

type lossyMessage struct {
	out       bool
	available time.Time
	decided   Outcome // by the handler: Ack or Reject
	removed   Outcome // from the queue
	latestRun *lossyDelivery
}

// ticks returns a random time. The caller holds the lock.
func (b *lossyBroker) ticks(limit int) time.Duration {
	return time.Duration(b.random.IntN(limit)) * lossyTick
}

func (b *lossyBroker) next(ctx context.Context) (*lossyDelivery, error) {
	for ctx.Err() == nil {
		if d := b.deliver(); d != nil {
			return d, nil
		}
		time.Sleep(lossyTick)
	}
	return nil, ctx.Err()
}

func (b *lossyBroker) deliver() *lossyDelivery {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := slices.IndexFunc(b.messages[:], func(m lossyMessage) bool { return !m.out && !m.available.After(time.Now()) })
	if n < 0 {
		return nil
	}
	b.messages[n].out = true
	b.held++
	d := &lossyDelivery{broker: b, number: n}
	if b.random.IntN(3) == 0 {
		time.AfterFunc(b.ticks(30), d.lose)
	}
	return d
}

func (b *lossyBroker) isEmpty() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return !slices.ContainsFunc(b.messages[:], func(m lossyMessage) bool { return m.removed == Unsettled })
}

func (b *lossyBroker) handle(ctx context.Context, d *lossyDelivery) error {
	took, selfRequeue, err := b.startRun(d)
	if selfRequeue {
		err = d.Requeue(ctx, nil)
	}
	time.Sleep(took)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.running[d.number%lossyGroups] = false
	return err
}

// startRun checks that d may run, and draws what the handler does.
func (b *lossyBroker) startRun(d *lossyDelivery) (took time.Duration, selfRequeue bool, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n, m := d.number, &b.messages[d.number]
	if m.decided == Reject && m.latestRun != d { // to the Receiver, a redelivery may be a redrive
		m.decided = Unsettled
	}
	m.latestRun = d
	assert.False(b.t, b.running[n%lossyGroups], "%d runs beside another of its group", n)
	assert.Zero(b.t, b.messages[n].decided, "%d runs again", n)
	if n >= lossyGroups {
		assert.NotZero(b.t, b.messages[n-lossyGroups].decided, "%d overtakes", n)
	}
	b.running[n%lossyGroups] = true
	switch b.random.IntN(9) {
	case 0:
		err = errBroken
	case 1:
		err = Transient(errBroken)
	case 2:
		err = WithOutcome(errBroken, Requeue)
	case 3:
		selfRequeue = true
	case 4:
		b.messages[n].decided, err = Reject, WithOutcome(errBroken, Reject)
	default:
		b.messages[n].decided = Ack
	}
	return b.ticks(4), selfRequeue, err
}

// lossyDelivery is protected by its broker's lock.
type lossyDelivery struct {
	broker  *lossyBroker
	number  int
	outcome Outcome
	lost    bool
}

func (d *lossyDelivery) Identity() (Identity, error)          { return ID(fmt.Sprint(d.number)), nil }
func (d *lossyDelivery) Group() string                        { return fmt.Sprint(d.number % lossyGroups) }
func (d *lossyDelivery) HasDeadLetters() bool                 { return true }
func (d *lossyDelivery) Ack(context.Context) error            { return d.settle(Ack) }
func (d *lossyDelivery) Requeue(context.Context, error) error { return d.settle(Requeue) }
func (d *lossyDelivery) Reject(context.Context, error) error  { return d.settle(Reject) }

func (d *lossyDelivery) Extend(context.Context) time.Duration {
	if d.Lost() {
		return 0
	}
	return 5 * lossyTick
}

func (d *lossyDelivery) Settled() Outcome {
	d.broker.mu.Lock()
	defer d.broker.mu.Unlock()
	return d.outcome
}

func (d *lossyDelivery) Lost() bool {
	d.broker.mu.Lock()
	defer d.broker.mu.Unlock()
	return d.lost
}

func (d *lossyDelivery) ReceiverDone() {
	d.broker.mu.Lock()
	defer d.broker.mu.Unlock()
	d.broker.held--
	assert.True(d.broker.t, d.lost || d.outcome != Unsettled, "%d is left unsettled", d.number)
}

func (d *lossyDelivery) settle(o Outcome) error {
	b := d.broker
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case d.lost, o == Reject && b.random.IntN(2) == 0:
		return errBroken
	case o == Requeue:
		d.redeliver()
	default:
		b.messages[d.number].removed = o
	}
	assert.Zero(b.t, d.outcome, "%d is settled twice", d.number)
	d.outcome = o
	return nil
}

func (d *lossyDelivery) lose() {
	d.broker.mu.Lock()
	defer d.broker.mu.Unlock()
	if d.outcome == Unsettled {
		d.lost = true
		d.redeliver()
	}
}

func (d *lossyDelivery) redeliver() {
	m := &d.broker.messages[d.number]
	m.out, m.available = false, time.Now().Add(d.broker.ticks(d.broker.redeliveryTicks))
}

// The seed fixes the faults' draws; which goroutine gets each is up to the scheduler.
func TestGroupsKeepTheirOrderThroughLossesRequeuesAndStops(t *testing.T) {
	for seed := range 30 {
		simulate(t, fmt.Sprint(seed), func(t *testing.T) {
			b := &lossyBroker{t: t, redeliveryTicks: 8, random: rand.New(rand.NewPCG(uint64(seed), 0))}
			guard, err := NewGenerational(WithWindow(24 * time.Hour))
			require.NoError(t, err)
			r := &Receiver[*lossyDelivery]{Guard: guard, Handle: b.handle, Logger: slog.New(slog.DiscardHandler)}
			r.Backoff = func(int) time.Duration { return lossyTick }
			if seed%3 == 0 { // a late redelivery would find no room
				r.MaxUnsettled, b.redeliveryTicks = 10, 1
			}
			for starts := 1; !b.isEmpty(); starts++ {
				require.Less(t, starts, 10, "no progress")
				ctx, stop := context.WithTimeout(t.Context(), time.Duration(starts*starts)*3*time.Second)
				require.NoError(t, r.Consume(ctx, 1+seed%4, b.next))
				stop()
				require.Zero(t, b.held)
				time.Sleep(time.Minute) // until all is available again, in order
			}
			for n, m := range b.messages {
				require.Equal(t, m.decided, m.removed, "message %d", n)
			}
			status := r.Status()
			require.Zero(t, status.Running+status.BackingOff+status.Waiting)
		})
	}
}
