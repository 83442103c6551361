package main

import (
	"testing"

	"github.com/idem-go/idem/internal/testkit"
)

// BenchmarkFaults reports the counts that the program prints, for docs/benchmarks.md. One
// iteration is enough.
func BenchmarkFaults(b *testing.B) {
	s := faulty
	if testing.Short() {
		s = scenario{orders: 20, copyEvery: faulty.copyEvery}
	}
	for _, guard := range guards {
		b.Run(guard, func(b *testing.B) {
			var twice, killed, never int
			for range testkit.Rounds(b) {
				r, err := sell(b.Context(), guard, s)
				requireServers(b, err)
				twice, killed, never = twice+r.twice, killed+r.killed, never+r.never
			}
			b.ReportMetric(float64(twice)/float64(b.N), "twice")
			b.ReportMetric(float64(killed)/float64(b.N), "killed")
			b.ReportMetric(float64(never)/float64(b.N), "never")
		})
	}
}
