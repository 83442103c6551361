//go:build go1.25

package receivertest

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/idem-go/idem"
)

func TestABackoffThatOverflowsKeepsItsCap(t *testing.T) {
	const limit = 5 * time.Second
	for _, jitter := range []float64{0, 0.25} {
		for _, outage := range []time.Duration{4 * time.Minute, time.Hour} {
			for _, id := range []string{"1", "group/1"} { // without a group, each HoldTimeout causes a redelivery
				simulate(t, fmt.Sprint(jitter, " ", outage, " ", id), func(t *testing.T) {
					b, random, end := newBroker(t, id), rand.New(rand.NewPCG(1, 2)), time.Now().Add(outage)
					b.MaxAttempts = 10
					b.Backoff = func(attempt int) time.Duration {
						delay := min(100*time.Millisecond<<attempt, limit) // overflows from attempt 37 on
						return delay + time.Duration(jitter*random.Float64()*float64(delay))
					}
					runs, deliveries := 0, map[*message]bool{}
					b.Handle = func(_ context.Context, m *message) error {
						runs++
						deliveries[m] = true
						if time.Now().Before(end) && runs < 10_000 { // retries without a pause would stop the clock
							return Transient(errBroken)
						}
						return nil
					}
					b.consume(t, 1)
					time.Sleep(outage + limit + time.Duration(jitter*float64(limit))) // in simulated time

					require.Equal(t, id, b.acked.String())
					assert.Equal(t, outage == time.Hour && id == "1", len(deliveries) > 1, "redelivered")
					const runsBelowLimit = 5
					assert.LessOrEqual(t, runs, runsBelowLimit+len(deliveries)+int(outage/limit))
				})
			}
		}
	}
}

func TestABackoffCanAskForNoWaitOrTheLongest(t *testing.T) {
	for delay, wantRuns := range map[time.Duration]int{0: 101, -time.Hour: 101, math.MinInt64: 101, math.MaxInt64: 40} {
		simulate(t, delay.String(), func(t *testing.T) {
			s := newScene(t, failures(100)...)
			s.Backoff = func(attempt int) time.Duration {
				if attempt < 40 {
					return min(delay, 0)
				}
				return delay
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			defer cancel()
			_ = s.Receive(ctx, s.delivery("a"))
			require.Equal(t, wantRuns, s.count("run"))
		})
	}
}
