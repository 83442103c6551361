package idemtest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/idem-go/idem"
)

// TestRun tests what a thorough adapter does beyond the rules of [TestConsumer]:
//
//   - It fetches no more than MaxUnsettled, and extends the ack deadlines of what it has fetched.
//   - A stop requeues what is unsettled. Give the queue an ack deadline of several minutes, or the
//     test can't tell that from a redelivery after the deadline.
//   - A group keeps its order through failures, requeues and clean restarts.
//   - An outage shows in the Status also while all workers are busy, and if the broker is silent.
//
// The checks run in parallel, and each calls newConsumer. A check is skipped if it needs a field
// that isn't set.
func TestRun[D idem.Delivery](t *testing.T, newConsumer func(t testing.TB) Consumer[D]) {
	runConsumerChecks(t, newConsumer, []namedCheck[*consumerCheck[D]]{
		{"MaxUnsettled bounds what is fetched", (*consumerCheck[D]).maxUnsettled},
		{"messages outlast their ack deadline", (*consumerCheck[D]).extensions},
		{"a stop requeues what backs off", (*consumerCheck[D]).stopRequeues},
		{"a group waits for a failed message", (*consumerCheck[D]).orderAfterFailure},
		{"a group waits for the outcome Requeue", (*consumerCheck[D]).orderAfterOutcome},
		{"a group waits for the handler's requeue", (*consumerCheck[D]).orderAfterRequeue},
		{"restarts keep the order of a group", (*consumerCheck[D]).orderAfterRestarts},
		{"a busy consumer notices an outage", (*consumerCheck[D]).busyOutage},
		{"a silent broker is reported", (*consumerCheck[D]).silence},
	})
}

func noGroup[D any](D) string { return "" }

func longBackoff(int) time.Duration { return long }

func (c *consumerCheck[D]) maxUnsettled() {
	const published, limit = 20, workers + 2
	if c.consumer.Undelivered == nil {
		c.Skip("Consumer.Undelivered is nil")
	}
	c.consumer.Publish(c, numbered("m", published)...)
	var runs runLog
	r := c.receiver(succeed)
	r.Handle = func(_ context.Context, d D) error {
		runs.add(idOf(d))
		return errHandler
	}
	r.MaxUnsettled, r.Group, r.Backoff = limit, noGroup, func(int) time.Duration { return short }
	p := c.start(r)
	c.await(p, "as many messages as MaxUnsettled are retried", func() bool {
		counts := runs.counts()
		return len(counts) == limit && slices.Min(slices.Collect(maps.Values(counts))) > 1
	})
	if fetched := published - c.consumer.Undelivered(c); fetched != limit {
		c.Fatalf("%d messages were fetched, though MaxUnsettled is %d", fetched, limit)
	}
	c.stop(p)
}

// extensions keeps one message running, one backing off, and one waiting for a duplicate's run.
func (c *consumerCheck[D]) extensions() {
	if c.consumer.ShortenDeadline == nil {
		c.Skip("Consumer.ShortenDeadline is nil")
	}
	deadline, guard := c.consumer.ShortenDeadline(c), c.newGuard()
	pastDeadline := 3 * deadline / 2 // more than one extension gives
	var arrivals, runs runLog
	r := c.receiver(succeed)
	r.Guard, r.Backoff = guard, func(int) time.Duration { return pastDeadline }
	r.Group = func(d D) string {
		if identity, _ := d.Identity(); arrivals.add(identity.ID) == 1 && identity.ID == "waiting" {
			claim, _ := guard.TryBegin(c.Context(), identity)
			time.AfterFunc(pastDeadline, func() { guard.Release(c.Context(), claim) })
		}
		return ""
	}
	handle := r.Handle
	r.Handle = func(ctx context.Context, d D) error {
		switch id := idOf(d); {
		case id == "failing" && runs.add(id) == 1:
			return errHandler
		case id == "running":
			time.Sleep(pastDeadline)
		}
		if d.Lost() {
			c.Errorf("message %q is lost while it is here", idOf(d))
		}
		return handle(ctx, d)
	}
	ids := []string{"failing", "running", "waiting"}
	c.consumer.Publish(c, ids...)
	p := c.start(r)
	time.Sleep(pastDeadline)
	c.await(p, "the messages are handled", func() bool { return len(c.successes()) == len(ids) })
	c.stop(p)
	if got := sorted(arrivals.all()); !slices.Equal(got, ids) {
		c.Fatalf("the messages %q were delivered; want %q, once each", got, ids)
	}
}

func (c *consumerCheck[D]) stopRequeues() {
	c.consumer.Publish(c, "a")
	r := c.receiver(func() error { return errHandler })
	r.Backoff = longBackoff
	p := c.start(r)
	c.await(p, "the message backs off", func() bool { return r.Status().BackingOff == 1 })
	c.stop(p)
	p = c.start(c.receiver(succeed))
	c.await(p, "the next consumer gets the message", func() bool { return c.successes()["a"] > 0 })
	c.stop(p)
}

func (c *consumerCheck[D]) orderAfterFailure() {
	c.keepsItsPlace(func(context.Context, D) error { return errHandler })
}

func (c *consumerCheck[D]) orderAfterOutcome() {
	c.keepsItsPlace(func(context.Context, D) error { return idem.WithOutcome(errHandler, idem.Requeue) })
}

func (c *consumerCheck[D]) orderAfterRequeue() {
	c.keepsItsPlace(func(ctx context.Context, d D) error { return d.Requeue(ctx, nil) })
}

// keepsItsPlace ends the first run of a group's first message with leave, once later ones wait.
func (c *consumerCheck[D]) keepsItsPlace(leave func(context.Context, D) error) {
	ids := c.publishGroup(5)
	var runs runLog
	followed, release := context.WithCancel(c.Context())
	defer release()
	r := c.groupReceiver(func(ctx context.Context, d D) error {
		if runs.add(idOf(d)) > 1 || idOf(d) != ids[0] {
			return nil
		}
		<-followed.Done()
		return leave(ctx, d)
	})
	p := c.start(r)
	c.await(p, "later messages of the group wait", func() bool { s := r.Status(); return s.Running == 1 && s.Waiting > 0 })
	release()
	c.ranInOrder(p, &runs, slices.Concat(ids[:1], ids))
}

// orderAfterRestarts stops consumers while later messages of the group wait in them, and publishes
// a newer message that could overtake those.
func (c *consumerCheck[D]) orderAfterRestarts() {
	const restarts, backlog = 3, 12
	ids := c.publishGroup(backlog)
	var runs runLog
	for i := range restarts {
		stopped, release := context.WithCancel(c.Context())
		r := c.groupReceiver(func(_ context.Context, d D) error {
			runs.add(idOf(d))
			<-stopped.Done()
			return nil
		})
		p := c.start(r)
		c.await(p, "later messages of the group wait", func() bool { s := r.Status(); return s.Running == 1 && s.Waiting > 0 })
		p.cancel()
		release() // only now, or the whole group might run before the Receiver learns of the stop
		c.stop(p)
		ids = append(ids, fmt.Sprint("late-", i))
		c.consumer.PublishInOrder(c, ids[len(ids)-1])
	}
	r := c.groupReceiver(func(_ context.Context, d D) error {
		runs.add(idOf(d))
		return nil
	})
	c.ranInOrder(c.start(r), &runs, ids)
}

func (c *consumerCheck[D]) publishGroup(n int) (ids []string) {
	if c.consumer.PublishInOrder == nil {
		c.Skip("Consumer.PublishInOrder is nil")
	}
	ids = numbered("m", n)
	c.consumer.PublishInOrder(c, ids...)
	return ids
}

// groupReceiver leaves the groups to the adapter if it has any, and else makes one of all messages.
func (c *consumerCheck[D]) groupReceiver(handle func(context.Context, D) error) *idem.Receiver[D] {
	r := c.receiver(succeed)
	r.Handle = handle
	if !implements[D, idem.Grouper]() {
		r.Group = func(D) string { return "one" }
	}
	return r
}

func (c *consumerCheck[D]) ranInOrder(p *process[D], runs *runLog, want []string) {
	c.Helper()
	c.await(p, "the group has run", func() bool { return len(runs.all()) >= len(want) })
	c.stop(p)
	if got := runs.all(); !slices.Equal(got, want) {
		c.Fatalf("the group ran as %q; want %q", got, want)
	}
}

func (c *consumerCheck[D]) busyOutage() {
	if c.consumer.Disconnect == nil {
		c.Skip("Consumer.Disconnect is nil")
	}
	c.consumer.Publish(c, numbered("m", workers)...)
	busy, release := context.WithCancel(c.Context())
	defer release()
	r := c.receiver(func() error {
		<-busy.Done()
		return nil
	})
	r.Group = noGroup
	p := c.start(r)
	c.await(p, "all workers are busy", func() bool { return r.Status().Running == workers && p.consuming() })
	c.showsInStatus(p, c.consumer.Disconnect)
	release()
	c.await(p, "Status().Consuming is true after the outage", p.consuming)
}

func (c *consumerCheck[D]) silence() {
	if c.consumer.Freeze == nil {
		c.Skip("Consumer.Freeze is nil")
	}
	p := c.start(c.receiver(succeed))
	c.roundTrip(p, "before")
	c.await(p, "Status().Consuming is true before the silence", p.consuming)
	c.showsInStatus(p, c.consumer.Freeze)
	c.await(p, "Status().Consuming is true after the silence", p.consuming)
}

// showsInStatus lets a fault last until p has reported it.
func (c *consumerCheck[D]) showsInStatus(p *process[D], begin func(testing.TB) (end func())) {
	c.Helper()
	end := begin(c)
	defer end()
	c.await(p, "a warning is logged, and Status().Consuming is false", func() bool {
		return c.log.warnings.Load() > 0 && !p.consuming()
	})
}

// runLog records ids from any goroutine.
type runLog struct {
	mu  sync.Mutex
	ids []string
}

// add returns how often the id is there now.
func (l *runLog) add(id string) int {
	l.mu.Lock()
	l.ids = append(l.ids, id)
	l.mu.Unlock()
	return l.counts()[id]
}

func (l *runLog) all() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.ids)
}

// firsts returns the ids in the order of their first occurrences.
func (l *runLog) firsts() (ids []string) {
	for _, id := range l.all() {
		if !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

func (l *runLog) counts() map[string]int {
	counts := make(map[string]int)
	for _, id := range l.all() {
		counts[id]++
	}
	return counts
}
