package main

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// results is the output of one go test -bench.
type results struct {
	cpu    string
	values map[metric][]figure // one for each -count
}

type metric struct{ benchmark, unit string }

// measurements matches the number of iterations, and the pairs of value and unit after it. They
// are on a later line than the benchmark's name if it has logged something.
var measurements = regexp.MustCompile(`^(?:Benchmark\S+)?\s*\d+((?:\t *\S+ \S+)+)\s*$`)

// parseResults names each benchmark without "Benchmark" and the suffix for GOMAXPROCS.
func parseResults(output string, procs int) *results {
	r := &results{values: make(map[metric][]figure)}
	var benchmark string
	for line := range strings.Lines(output) {
		if cpu, ok := strings.CutPrefix(line, "cpu: "); ok {
			r.cpu = strings.TrimSpace(cpu)
		}
		if strings.HasPrefix(line, "Benchmark") {
			benchmark = strings.TrimPrefix(strings.Fields(line)[0], "Benchmark")
			benchmark = strings.TrimSuffix(benchmark, "-"+strconv.Itoa(procs))
		}
		if match := measurements.FindStringSubmatch(line); match != nil {
			r.add(benchmark, strings.Fields(match[1]))
		}
	}
	return r
}

func (r *results) add(benchmark string, fields []string) {
	for i := 0; i+1 < len(fields); i += 2 {
		if value, err := strconv.ParseFloat(fields[i], 64); err == nil {
			m := metric{benchmark, fields[i+1]}
			r.values[m] = append(r.values[m], figure(value))
		}
	}
}

// Get returns the median of what a benchmark reported in a unit.
func (r *results) Get(benchmark, unit string) (figure, error) {
	values := r.values[metric{benchmark, unit}]
	if len(values) == 0 {
		return 0, fmt.Errorf("no %s from Benchmark%s", unit, benchmark)
	}
	slices.Sort(values)
	return values[len(values)/2], nil
}

// Fastest returns the lowest time for an id among some peers.
func (r *results) Fastest(benchmark string, peers ...string) (figure, error) {
	fastest := figure(math.Inf(1))
	for _, peer := range peers {
		took, err := r.Get(benchmark, peer+"-ns/id")
		if err != nil {
			return 0, err
		}
		fastest = min(fastest, took)
	}
	return fastest, nil
}

// A figure is printed with three significant digits, and commas between thousands.
type figure float64

func (f figure) String() string {
	rounded, _ := strconv.ParseFloat(fmt.Sprintf("%.3g", float64(f)), 64)
	text := strconv.FormatFloat(rounded, 'f', -1, 64)
	if rounded >= 1000 && !math.IsInf(rounded, 0) {
		for i := len(text) - 3; i > 0; i -= 3 {
			text = text[:i] + "," + text[i:]
		}
	}
	return text
}
