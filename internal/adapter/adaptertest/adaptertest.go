// Package adaptertest has helpers for the tests and benchmarks of adapters, and runs the suites of
// idemtest in simulated time.
package adaptertest

import (
	"strconv"
	"testing"
	"time"
)

// IDs returns "0", "1" and so on.
func IDs(n int) []string {
	ids := make([]string, n)
	for i := range ids {
		ids[i] = strconv.Itoa(i)
	}
	return ids
}

// Compare lets an adapter and a hand-written loop consume a backlog in turn, and reports their rates
// and the ratio. Each function returns the time that it took.
func Compare(b *testing.B, messages int, adapter, loop func() time.Duration) {
	var adapterTime, loopTime time.Duration
	total := 0.0
	for b.Loop() {
		adapterTime += adapter()
		loopTime += loop()
		total += float64(messages)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(total/adapterTime.Seconds(), "idem-msgs/s")
	b.ReportMetric(total/loopTime.Seconds(), "loop-msgs/s")
	b.ReportMetric(loopTime.Seconds()/adapterTime.Seconds(), "idem/loop")
}
