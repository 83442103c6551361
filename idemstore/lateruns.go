package idemstore

import (
	"context"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/inboxrun"
)

const (
	// sharesPerAttempt is how many late runs can share an attempt at most.
	sharesPerAttempt = 10
	// maxFreeLateRuns is how many of a message's late runs can time out without using an attempt.
	maxFreeLateRuns = 15
)

// runClock measures how much of a message's time is left for its handler. A run is late if over half
// of that time is gone when its work first begins, as after a wait for a connection. A run with the zero
// runClock never times out.
type runClock struct {
	start, deadline      time.Time
	workBegan, workEnded time.Time // the first beginning and the last end, since a Runner may repeat the work
}

func startClock(ctx context.Context) runClock {
	deadline, ok := ctx.Deadline()
	if !ok {
		return runClock{}
	}
	return runClock{start: time.Now(), deadline: deadline}
}

func (c *runClock) noteWork(began time.Time, took time.Duration) {
	if c.workBegan.IsZero() {
		c.workBegan = began
	}
	c.workEnded = began.Add(took)
}

func (c *runClock) timeout() time.Duration { return c.deadline.Sub(c.start) }

func (c *runClock) waited() time.Duration { return c.workBegan.Sub(c.start) }

func (c *runClock) isLate() bool { return c.waited() > c.timeout()/2 }

// timedOut reports whether the run has reached its deadline. It doesn't ask the context, since
// the handler's timer can be ahead of the Receiver's.
func (c *runClock) timedOut() bool { return c.timeout() > 0 && !c.workEnded.Before(c.deadline) }

// cost is a share for each tenth of the timeout that the handler has begun. It is at least one, even if
// no time was left.
func (c *runClock) cost() int {
	share := max(1, c.timeout()/sharesPerAttempt)
	begun := (c.workEnded.Sub(c.workBegan) + share - 1) / share
	return int(min(max(begun, 1), sharesPerAttempt))
}

// timeouts is what a message's timeouts have shown so far.
type timeouts struct {
	first        time.Time
	hangs        bool
	shares       int // of an attempt, left for late runs
	freeRuns     int
	attemptsUsed int // as the Receiver counts them, after the last timeout
}

// afterTimeout returns the error of a run that has timed out, as [idem.Transient] if it is to use no attempt.
func (f *freeRetries) afterTimeout(ctx context.Context, consumer string, key messageKey, clock runClock, err error) error {
	counts, _ := f.counts.Load(key)
	counts.key = key
	t := &counts.timeouts
	if run := inboxrun.From(ctx); run != nil {
		if run.AttemptsUsed < t.attemptsUsed {
			*t = timeouts{} // they were left by a dead letter, whose redrive starts anew
		}
		t.attemptsUsed = run.AttemptsUsed
	}
	lastSuccess, _ := f.lastSuccess.Load(consumer)
	t.note(clock, lastSuccess)
	if clock.isLate() && t.shareAttempt(clock.cost()) {
		err = idem.Transient(err)
	} else {
		t.attemptsUsed++
	}
	f.counts.Save(key, counts)
	return err
}

// note finds a message that hangs: it times out again with most of its time, although another message has
// succeeded meanwhile. If none has succeeded, a lock may be holding up all of them.
func (t *timeouts) note(clock runClock, lastSuccess time.Time) {
	switch {
	case t.first.IsZero():
		t.first = clock.workEnded
	case !clock.isLate() && lastSuccess.After(t.first):
		t.hangs = true
	}
}

// shareAttempt reports whether a late run is free, since its timeout says little about its message. The run
// is free if the message has the shares to pay for it. Otherwise it uses an attempt, which buys more.
func (t *timeouts) shareAttempt(cost int) (free bool) {
	switch {
	case t.hangs, t.freeRuns == maxFreeLateRuns:
		return false // with more runs, messages that hang would fill a small pool for good
	case t.shares < cost:
		t.shares += sharesPerAttempt - cost
		return false
	}
	t.shares -= cost
	t.freeRuns++
	return true
}

// noteSuccess records that a handler of the consumer has committed. A duplicate doesn't count, since it
// passes even while the handler's tables are locked.
func (f *freeRetries) noteSuccess(consumer string) {
	if !f.isEmpty() {
		f.lastSuccess.Save(consumer, time.Now())
	}
}
