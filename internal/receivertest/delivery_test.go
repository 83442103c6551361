package receivertest

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/idem-go/idem"
)

// diary writes down, in order, what the guard, the broker and the handler were told.
type diary struct {
	mu    sync.Mutex
	steps []string
}

func (y *diary) add(step string) {
	y.mu.Lock()
	defer y.mu.Unlock()
	y.steps = append(y.steps, step)
}

func (y *diary) String() string {
	y.mu.Lock()
	defer y.mu.Unlock()
	return strings.Join(y.steps, ", ")
}

func (y *diary) count(step string) (n int) {
	y.mu.Lock()
	defer y.mu.Unlock()
	for _, s := range y.steps {
		if s == step {
			n++
		}
	}
	return n
}

// delivery is a message of a broker that consists of a diary.
type delivery struct {
	*diary
	id      Identity
	idError error
	group   string
	last    bool
	refuses bool // to reject
	stuck   bool // calls return only when their context ends

	mu      sync.Mutex
	settled Outcome
	lost    bool
}

var _ Delivery = (*delivery)(nil)

func (d *delivery) System() string { return "diary" }

func (d *delivery) Identity() (Identity, error) { return d.id, d.idError }
func (d *delivery) Group() string               { return d.group }
func (d *delivery) Last() bool                  { return d.last }

func (d *delivery) Ack(ctx context.Context) error { return d.settle(ctx, Ack, "ack") }

func (d *delivery) Requeue(ctx context.Context, cause error) error {
	if cause == nil {
		return d.settle(ctx, Requeue, "requeue")
	}
	return d.settle(ctx, Requeue, "requeue for "+cause.Error())
}

func (d *delivery) Reject(ctx context.Context, cause error) error {
	if d.refuses {
		d.add("refuse to reject")
		return errors.New("no place for dead letters")
	}
	return d.settle(ctx, Reject, "reject for "+cause.Error())
}

func (d *delivery) settle(ctx context.Context, o Outcome, step string) error {
	d.add(step)
	if d.stuck {
		<-ctx.Done()
		return ctx.Err()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.settled = o
	return nil
}

func (d *delivery) Settled() Outcome {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.settled
}

func (d *delivery) Lost() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lost
}

func (d *delivery) lose() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lost = true
}

// notingGuard writes what a guard is told into a diary.
type notingGuard struct {
	IdempotencyGuard
	*diary
	lease time.Duration
}

func (g *notingGuard) Lease() time.Duration { return g.lease }

func (g *notingGuard) TryBegin(ctx context.Context, id Identity) (Claim, State) {
	c, s := g.IdempotencyGuard.TryBegin(ctx, id)
	g.add("begin: " + s.String())
	return c, s
}

func (g *notingGuard) Complete(ctx context.Context, c Claim) {
	g.add("complete")
	g.IdempotencyGuard.Complete(ctx, c)
}

func (g *notingGuard) Release(ctx context.Context, c Claim) {
	g.add("release")
	g.IdempotencyGuard.Release(ctx, c)
}

func newNotingGuard(t testing.TB, y *diary) *notingGuard {
	guard, err := NewGenerational()
	require.NoError(t, err)
	return &notingGuard{IdempotencyGuard: guard, diary: y, lease: guard.Lease()}
}

// outcomeOf returns the outcome that an error asks for.
func outcomeOf(err error) Outcome {
	var with interface{ Outcome() Outcome }
	if errors.As(err, &with) {
		return with.Outcome()
	}
	return Unsettled
}

func TestWithOutcome(t *testing.T) {
	cause := errors.New("no such order")
	err := errors.Join(errors.New("order 7"), WithOutcome(cause, Reject))
	require.Equal(t, Reject, outcomeOf(err), "also when it is wrapped")
	require.ErrorIs(t, err, cause)
	require.EqualError(t, WithOutcome(nil, Postpone), "idem: outcome Postpone")
}
