// Package faultsweep counts the round trips of a scenario, and repeats it with each kind of
// network fault at each of them in turn, on every store. Only the slow tier has all cases.
// One case runs alone like this:
//
//	go test -tags slow ./test/faultsweep -run 'TestFaultSweep/mysql/inbox$/silent_response_at_7$'
package faultsweep

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/mongotest"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

const (
	// silenceTimeout replaces the stores' 30 seconds, which each silent case would wait for. No other
	// case depends on a timeout.
	silenceTimeout = 2 * time.Second
	// retryPause is the backoff of the scenarios' clients.
	retryPause = 50 * time.Millisecond
)

// Cases hold a place in open from start to end, which bounds their connections. They hold one in
// busy until their fault, after which they mostly wait. So a slow machine starts fewer of them,
// instead of causing timeouts of its own.
var (
	open chan struct{}
	busy = make(chan struct{}, 2)
)

var quiet = slog.New(slog.DiscardHandler)

func TestMain(m *testing.M) {
	defer mongotest.StopShared()
	m.Run()
}

// TestFaultSweep starts subtests from goroutines, since t.Parallel allows one for each core, and these
// mostly wait.
func TestFaultSweep(t *testing.T) {
	open = make(chan struct{}, testkit.ByTier(5, 5, 16))
	var stores sync.WaitGroup
	for name, newBackend := range backends {
		stores.Go(func() { t.Run(name, func(t *testing.T) { newBackend(t).sweepAll(t) }) })
	}
	stores.Wait()
}

// sweepAll counts all round trips first, since under the load of the cases a relay would poll more.
func (b *backend) sweepAll(t *testing.T) {
	trips := map[string]int{}
	for _, s := range scenarios {
		if b.offers >= s.needs {
			healthy := testproxy.New(t, b.addr)
			require.NoError(t, b.try(t, s, healthy, testkit.Patience), "%s without a fault", s.name)
			trips[s.name] = healthy.RoundTrips()
		}
	}
	var sweeps sync.WaitGroup
	for i, s := range scenarios {
		if n, applies := trips[s.name]; applies {
			sweeps.Go(func() { t.Run(s.name, func(t *testing.T) { b.sweep(t, s, n, i) }) })
		}
	}
	sweeps.Wait()
}

// sweep tries each fault at each round trip. The quick tiers leave out the silences, and cut at every few
// round trips only, shifted by offset so that the scenarios of a backend try different ones.
func (b *backend) sweep(t *testing.T, s scenario, trips, offset int) {
	require.Positive(t, trips)
	stride := min(testkit.ByTier(8, 8, 1), trips)
	var cases sync.WaitGroup
	var ran, missed atomic.Int64
	for n := 1; n <= trips; n++ {
		for i, fault := range s.faults {
			if fault.Silent() && !testkit.SlowTier || (n+offset+i*stride/2)%stride != 0 {
				continue
			}
			open <- struct{}{}
			cases.Go(func() {
				defer func() { <-open }()
				t.Run(fmt.Sprint(fault, " at ", n), func(t *testing.T) {
					ran.Add(1)
					if !b.tryWithFault(t, s, n, fault) {
						missed.Add(1) // polls and background calls make the count vary
					}
				})
			})
		}
	}
	cases.Wait()
	t.Logf("%d round trips, %d cases, %d ended before their fault", trips, ran.Load(), missed.Load())
	if ran.Load() > 1 {
		require.Less(t, missed.Load(), ran.Load(), "no fault was injected")
	}
}

// tryWithFault reports whether the scenario came as far as its nth round trip.
func (b *backend) tryWithFault(t *testing.T, s scenario, n int, fault testproxy.Fault) bool {
	busy <- struct{}{}
	leaveBusy := sync.OnceFunc(func() { <-busy })
	defer leaveBusy()
	proxy := testproxy.New(t, b.addr)
	failed := proxy.FailAt(n, fault)
	go func() {
		select {
		case <-failed:
			leaveBusy()
		case <-t.Context().Done():
		}
	}()
	timeout := testkit.Patience
	if fault.Silent() {
		timeout = silenceTimeout
	}
	require.NoError(t, b.try(t, s, proxy, timeout))
	select {
	case <-failed:
		return true
	default:
		return false
	}
}

// try runs a scenario on a new pool, so that connecting is part of it.
func (b *backend) try(t *testing.T, s scenario, proxy *testproxy.Proxy, timeout time.Duration) error {
	c := &trial{client: b.connect(t, proxy.Addr(), timeout, s.layout), backend: b, proxy: proxy, timeout: timeout, key: rand.Text()}
	defer c.close()
	defer proxy.Refuse() // ends abandoned calls, which close would wait for
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- s.run(c, ctx) }()
	select {
	case err := <-done:
		return err
	case <-time.After(testkit.Patience):
		return fmt.Errorf("still not done after %v; the log has:\n%s", testkit.Patience, &c.log)
	}
}
