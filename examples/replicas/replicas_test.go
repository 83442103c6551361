package main

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

// The consumer processes are this test program.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "worker" {
		main()
		return
	}
	os.Exit(m.Run())
}

// requireServers skips the test if the servers are missing. In CI that is a failure.
func requireServers(t testing.TB, err error) {
	t.Helper()
	if errors.Is(err, errMissing) && os.Getenv("CI") != "true" {
		t.Skip(err)
	}
	require.NoError(t, err)
}

func TestOnlySharedGuardsChargeEachCustomerOnce(t *testing.T) {
	testkit.Slow(t)
	s := faulty
	s.lease = 5 * time.Second // a process or a store that stalls for longer loses its claims
	for _, guard := range guards {
		t.Run(guard, func(t *testing.T) {
			r, err := sell(t.Context(), guard, s)
			requireServers(t, err)
			require.Zero(t, r.never)
			if guard == "none" || guard == "memory" {
				require.Greater(t, r.twice, r.interrupted)
			} else {
				require.Equal(t, r.interrupted, r.twice, "only a process that dies while it charges can do it again")
			}
		})
	}
}

// BenchmarkReplicas measures what a guard costs when nothing goes wrong, with handlers that take 20 ms
// and with handlers that take no time. Run it several times, and compare the medians. With
// -benchtime 20000x the start of the processes hardly counts.
func BenchmarkReplicas(b *testing.B) {
	for _, charging := range []time.Duration{20 * time.Millisecond, 0} {
		for _, guard := range guards {
			b.Run(fmt.Sprintf("%v/%s", charging, guard), func(b *testing.B) {
				r, err := sell(b.Context(), guard, scenario{orders: b.N, charging: charging})
				requireServers(b, err)
				b.ReportMetric(float64(b.N)/r.took.Seconds(), "orders/s")
				b.ReportMetric(float64(r.cpu.Microseconds())/float64(b.N), "cpu-µs/op")
			})
		}
	}
}
