//go:build go1.25

package idemoutbox

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// silentAt returns a Store whose first n calls of that name ignore their context and hang.
func (h *harness) silentAt(name string, n int32) Store {
	var calls atomic.Int32
	return faultyStore{h, func(_ context.Context, call string) error {
		if call == name && calls.Add(1) <= n {
			<-h.t.Context().Done()
		}
		return nil
	}}
}

func TestASilentCallIsAbandoned(t *testing.T) {
	for call, n := range map[string]int32{"Acquire": 1, "Fetch": 2, "Delete": 1} {
		simulate(t, func(t *testing.T, h *harness) {
			h.enqueue("a1", "a2")
			h.start(Relay{Store: h.silentAt(call, n)})
			require.Equal(t, "a1 a2", h.after(storeTimeout+time.Second), call)
			require.Equal(t, 1, h.logged("Store did not return"), call)
		})
	}
}

func TestASlowStoreGetsMoreTime(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.enqueue("a1", "a2")
		h.start(Relay{Store: faultyStore{h, func(ctx context.Context, call string) error {
			if call == "Fetch" {
				select {
				case <-time.After(25 * time.Second):
				case <-ctx.Done():
				}
			}
			return ctx.Err()
		}}})
		require.Equal(t, "a1 a2", h.after(2*time.Minute))
	})
}

func TestStopHandsOverDespiteASilentFetch(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.enqueue("a1")
		stop := h.start(Relay{Store: h.silentAt("Fetch", 2)})
		stop()
		h.start(Relay{})
		require.Equal(t, "a1", h.after(0))
	})
}

func TestAStalledRelayHandsOverWithinAMinute(t *testing.T) {
	for _, c := range []struct {
		in    string
		relay func(*harness) Relay
	}{
		{"Store", func(h *harness) Relay { return Relay{Store: h.silentAt("Fetch", 1000)} }},
		{"Store", func(h *harness) Relay { return Relay{Store: h.silentAt("Delete", 1000)} }},
		{"Publish", func(h *harness) Relay { return Relay{Publisher: h.slowFor("", time.Hour)} }},
		{"Observe", func(h *harness) Relay { return Relay{Observe: func(context.Context, Event) { <-h.t.Context().Done() }} }},
	} {
		simulate(t, func(t *testing.T, h *harness) {
			h.enqueue(strings.Split("abcdefghijklmnopqrstuvwxyz", "")...)
			for _, r := range h.rows[:20] {
				r.Attempts = 1
			}
			stalling := c.relay(h)
			stalling.BatchSize = 1
			h.start(stalling)
			h.start(Relay{})
			h.after(time.Minute)
			require.Empty(t, h.rows, c.in)
			require.Equal(t, 1, h.logged(`offers its lease" outbox=billing in=`+c.in))
		})
	}
}

// sqlStore is a Store in a schema, on a pool of four connections.
type sqlStore struct {
	Store
	schema string
	inUse  int
}

func (s *sqlStore) Schema() string                { return s.schema }
func (s *sqlStore) PoolUsage() (inUse, limit int) { return s.inUse, 4 }

func TestAStarvedRelayNamesThePool(t *testing.T) {
	for name, c := range map[string]struct {
		wait            time.Duration
		inUse, warnings int
		err             error
		hint            string
	}{
		"short waits at a full pool": {100 * time.Millisecond, 4, 1, nil, fullPoolHint},
		"a long wait":                {2 * time.Second, 1, 1, nil, freePoolHint},
		"a timeout at a full pool":   {2 * time.Second, 4, 1, errDown, fullPoolHint},
		"an outage":                  {2 * time.Second, 0, 1, errDown, ""},
		"a distant database":         {100 * time.Millisecond, 1, 0, nil, ""},
		"a full pool that is quick":  {time.Millisecond, 4, 0, nil, ""},
	} {
		simulate(t, func(t *testing.T, h *harness) {
			h.start(Relay{Store: &sqlStore{inUse: c.inUse, Store: faultyStore{h, func(context.Context, string) error {
				time.Sleep(c.wait)
				return c.err
			}}}})
			h.after(defaultLease)
			require.Equal(t, c.warnings, h.logged("pool_limit=4"), name)
			require.Equal(t, c.hint != "", h.logged(`hint="`+c.hint) > 0, name)
		})
	}
}

func TestAStoreWithoutSQLGetsNoAdviceOnPgBouncer(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.start(Relay{Store: faultyStore{h, func(ctx context.Context, _ string) error { <-ctx.Done(); return errDown }}})
		h.after(defaultLease + time.Second)
		require.Equal(t, 1, h.logged("the database may be down"))
		require.Zero(t, h.logged("PgBouncer"))
	})
}
