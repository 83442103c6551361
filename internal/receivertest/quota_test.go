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
