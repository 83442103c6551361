//go:build go1.25

package receivertest

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/idem-go/idem"
)

// provider admits 120 calls in any minute, and counts the refused ones too.
type provider struct {
	mu      sync.Mutex
	calls   []time.Time
	charged int
}

func (p *provider) charge() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.calls = slices.DeleteFunc(p.calls, func(at time.Time) bool { return time.Since(at) >= time.Minute })
	if p.calls = append(p.calls, time.Now()); len(p.calls) > 120 {
		return Transient(errors.New("the provider has answered 429"))
	}
	p.charged++
	return nil
}

// It runs the advice of docs/receiver.md on two replicas, with a backlog of 200 messages each.
func TestARateLimiterClearsABacklogUnderAQuotaThatCountsRefusals(t *testing.T) {
	for name, c := range map[string]struct {
		callsAMinute time.Duration // of each replica's limiter
		finishes     bool
	}{
		"no limit to speak of":           {60_000, false},
		"the whole quota for each":       {110, false},
		"the quota divided between them": {55, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var p provider
				var replicas sync.WaitGroup
				ctx, stop := context.WithCancel(t.Context())
				defer time.AfterFunc(4*time.Minute, stop).Stop()
				for range 2 {
					s, limiter := newScene(t), time.NewTicker(time.Minute/c.callsAMinute)
					s.Timeout, s.MaxAttempts = 10*time.Second, 10
					s.Handle = func(ctx context.Context, _ *delivery) error {
						select {
						case <-limiter.C:
							return p.charge()
						case <-ctx.Done():
							return ctx.Err()
						}
					}
					q := &queue{deliveries: s.messages(numbered(200)...)}
					replicas.Go(func() { assert.NoError(t, s.Consume(ctx, 4, q.next)) }) // 55 a minute are 4 in half of Timeout
				}
				replicas.Wait()
				if c.finishes {
					require.Equal(t, 400, p.charged)
				} else {
					require.Equal(t, 120, p.charged)
				}
			})
		})
	}
}

// It runs the example of docs/receiver.md: 6 calls a second, a Timeout of 10 seconds, and 3 calls a message.
func TestWorkersDividedByTheCallsOfAMessageMakeNoDeadLetter(t *testing.T) {
	const backlog, callsAMessage = 150, 3
	run := func(workers int) (results map[Result]int) {
		synctest.Test(t, func(t *testing.T) {
			s, limiter := newScene(t), time.NewTicker(time.Second/6)
			s.Timeout, s.MaxAttempts = 10*time.Second, 10
			s.Handle = func(ctx context.Context, _ *delivery) error {
				for range callsAMessage {
					select {
					case <-limiter.C:
					case <-ctx.Done():
						return ctx.Err()
					}
				}
				return nil
			}
			ctx, stop := context.WithCancel(t.Context())
			defer time.AfterFunc(15*time.Minute, stop).Stop()
			q := &queue{deliveries: s.messages(numbered(backlog)...)}
			require.NoError(t, s.Consume(ctx, workers, q.next))
			results = map[Result]int{}
			for _, e := range s.events {
				results[e.Result]++
			}
		})
		return results
	}
	require.Equal(t, map[Result]int{Handled: backlog}, run(10))
	require.Positive(t, run(30)[Rejected], "with as many workers as one call a message allows")
}
