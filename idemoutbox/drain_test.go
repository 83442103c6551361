//go:build go1.25

package idemoutbox

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDrain(t *testing.T) {
	const drain, all = 8 * time.Second, "a1 b1 a2 a3"
	heldFor := func(d time.Duration) func(*harness) Relay {
		return func(h *harness) Relay {
			h.holder, h.expiry = "another", time.Now().Add(d)
			return Relay{}
		}
	}
	broker := func(result func(context.Context, Message) error) func(*harness) Relay {
		return func(h *harness) Relay { return Relay{Publisher: h.broker(result)} }
	}
	store := func(fault func(context.Context, string) error) func(*harness) Relay {
		return func(h *harness) Relay { return Relay{Store: faultyStore{h, fault}} }
	}
	slow := broker(func(context.Context, Message) error { time.Sleep(time.Second); return nil })
	for name, c := range map[string]struct {
		setUp         func(*harness) Relay
		within        time.Duration
		arrived, left string
	}{
		"active":               {func(*harness) Relay { return Relay{BatchSize: 1} }, 10 * time.Millisecond, all, ""},
		"slow broker":          {slow, 5 * time.Second, all, ""},
		"lease is freed":       {heldFor(3 * time.Second), 4 * time.Second, all, ""},
		"another relay works":  {func(h *harness) Relay { h.start(Relay{}); return Relay{} }, time.Second, all, ""},
		"lease is never freed": {heldFor(time.Hour), drain, "", "timed_out=true backlog=4"},
		"broker is down":       {broker(func(context.Context, Message) error { return errDown }), drain, "", "backlog=4"},
		"broker hangs":         {broker(func(ctx context.Context, _ Message) error { <-ctx.Done(); return ctx.Err() }), drain + publishGrace, "", "backlog=4"},
		"database is down":     {store(func(context.Context, string) error { return errDown }), drain, "", "timed_out=true"},
		"database hangs":       {store(func(ctx context.Context, _ string) error { <-ctx.Done(); return ctx.Err() }), drain + storeGrace, "", "timed_out=true"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, h *harness) {
				relay := c.setUp(h)
				relay.Drain = drain
				stop, start := h.start(relay), time.Now()
				h.enqueue("a1", "a2", "a3", "b1")
				stop()
				require.LessOrEqual(t, time.Since(start), c.within)
				require.Equal(t, c.arrived, h.after(0))
				require.Equal(t, c.left != "", len(h.log.Lines("leaves messages unpublished", c.left)) == 1, h.log.String())
			})
		})
	}
}

// lateStore gets a message between the end of the drain and the call of Stats.
type lateStore struct {
	*harness
	late row
}

func (s lateStore) Stats(context.Context) (Stats, error) {
	stats := Stats{Backlog: 1, OldestAge: s.late.Age}
	if s.late.parked {
		stats.Parked = 1
	}
	return stats, nil
}

func (s lateStore) AllFailing(context.Context) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) { _ = s.late.Attempts > 0 && yield(s.late.Record, nil) }
}

func TestAFinishedDrainWarnsOnlyOfStuckMessages(t *testing.T) {
	for name, late := range map[string]row{
		"new":     {Record: Record{Age: 50 * time.Millisecond}},
		"old":     {Record: Record{Age: time.Minute}},
		"parked":  {parked: true},
		"failing": {Record: Record{Attempts: 1}},
	} {
		simulate(t, func(t *testing.T, h *harness) {
			h.start(Relay{Store: lateStore{h, late}, Drain: time.Minute})()
			require.Equal(t, name != "new", h.logged("leaves messages unpublished") == 1, name)
		})
	}
}

func TestDrainWaitsForARetryThatIsDue(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.enqueue("a1", "a2")
		h.rows[0].Attempts = 1
		h.holder, h.expiry = "another", time.Now().Add(3*time.Second) // so that the retry can't precede the stop
		stop := h.start(Relay{Drain: time.Minute})
		stop()
		require.Equal(t, "a1 a2", h.after(0))
	})
}

func TestDrainDoesNotWaitForLaterMessages(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.enqueue("a1")
		stop := h.start(Relay{Drain: time.Minute, Publisher: h.broker(func(context.Context, Message) error {
			time.Sleep(10 * time.Millisecond)
			h.enqueue("a2") // as other replicas do, so that the outbox is never empty
			return nil
		})})
		start := time.Now()
		stop()
		require.Less(t, time.Since(start), 2*ageTolerance)
		require.Zero(t, h.logged("WARN"))
	})
}
