package simulation

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"
)

// link is the network between a replica and a server.
type link struct {
	*world
	name    string
	dice    dice
	latency time.Duration // at most, each way
	outages []outage      // oldest first; they don't overlap

	calls       int    // under way
	lastFailure moment // of a call
}

type outage struct {
	from, to moment
	symptom  symptom
}

type symptom string

const (
	healthy      symptom = ""
	refuses      symptom = "refuses calls"
	hangs        symptom = "hangs"
	losesReplies symptom = "loses replies"
	deliversLate symptom = "delivers calls after their timeout"
	readOnly     symptom = "refuses writes"
	slow         symptom = "is slow"
	flaky        symptom = "is flaky"
)

var symptoms = []symptom{refuses, refuses, hangs, hangs, losesReplies, deliversLate, readOnly, slow, flaky}

const (
	maxLateness = 3 * time.Second  // of a call that arrives after its timeout
	tcpTimeout  = 40 * time.Second // ends a call that has no earlier deadline
)

var (
	errNetwork  = &net.OpError{Op: "read", Err: errors.New("connection reset")}
	errReadOnly = errors.New("the server is read-only")
)

func (w *world) newLink(name string, latency time.Duration) *link {
	return &link{world: w, name: name, dice: w.diceFor(name), latency: latency, lastFailure: -never}
}

// disturb begins an outage, in place of the current one.
func (l *link) disturb(s symptom, lasts time.Duration) {
	l.note("FAULT: %s %s until %.3fs", l.name, s, (l.now() + lasts).Seconds())
	if l.symptom() != healthy {
		l.outages[len(l.outages)-1].to = l.now()
	}
	l.outages = append(l.outages, outage{l.now(), l.now() + lasts, s})
}

func (l *link) symptom() symptom {
	if n := len(l.outages); n > 0 && !l.reached(l.outages[n-1].to) {
		return l.outages[n-1].symptom
	}
	return healthy
}

// downtime returns how much of a period was taken by outages, each prolonged by recovery.
func (l *link) downtime(from, to moment, recovery time.Duration) (total time.Duration) {
	for _, o := range l.outages {
		total += max(0, min(to, o.to+recovery)-max(from, o.from))
	}
	return total
}

func (l *link) healthyFor(d time.Duration) bool {
	return l.symptom() == healthy && l.downtime(l.now()-d, l.now(), 0) == 0
}

// hadOnly reports whether each outage so far has had one of these symptoms.
func (l *link) hadOnly(these ...symptom) bool {
	return !slices.ContainsFunc(l.outages, func(o outage) bool { return !slices.Contains(these, o.symptom) })
}

func (l *link) failedWithin(d time.Duration) bool { return !l.past(l.lastFailure + d) }

// write has the server do a step. After an error the step may have been done, or be done later.
func (l *link) write(ctx context.Context, step func()) error { return l.call(ctx, l.symptom(), step) }

func (l *link) read(ctx context.Context, step func()) error {
	if l.symptom() == readOnly {
		return l.call(ctx, healthy, step)
	}
	return l.call(ctx, l.symptom(), step)
}

func (l *link) call(ctx context.Context, s symptom, step func()) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	l.calls++
	err := l.transmit(ctx, s, step)
	l.calls--
	if err != nil {
		l.lastFailure = l.now()
	}
	return err
}

func (l *link) transmit(ctx context.Context, s symptom, step func()) error {
	switch s {
	case refuses:
		return errNetwork
	case readOnly:
		return errReadOnly
	case hangs:
		return l.hang(ctx)
	case losesReplies:
		step()
		return l.hang(ctx)
	case deliversLate:
		defer l.after(l.dice.within(maxLateness), step)
		return l.hang(ctx)
	case flaky:
		return l.transmit(ctx, oneOf(l.dice, healthy, healthy, healthy, refuses, hangs, losesReplies), step)
	case slow:
		return l.roundTrip(ctx, l.dice.within(300*time.Millisecond), step)
	default:
		return l.roundTrip(ctx, l.dice.within(l.latency+1), step)
	}
}

func (l *link) roundTrip(ctx context.Context, oneWay time.Duration, step func()) error {
	if err := l.sleep(ctx, oneWay); err != nil {
		return err
	}
	step()
	return l.sleep(ctx, oneWay)
}

func (l *link) hang(ctx context.Context) error {
	if err := l.sleep(ctx, tcpTimeout); err != nil {
		return err
	}
	return errNetwork
}
