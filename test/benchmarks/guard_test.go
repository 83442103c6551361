package benchmarks

import (
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"
)

const idLength = 36

// uuid returns the nth id in a new string, as a broker's client would. A map that is given the
// very string that it holds doesn't compare the bytes.
func uuid(n int) string {
	random := rand.NewPCG(uint64(n), 0)
	var raw [idLength / 2]byte
	binary.BigEndian.PutUint64(raw[:], random.Uint64())
	binary.BigEndian.PutUint64(raw[10:], random.Uint64())
	var text [idLength]byte
	hex.Encode(text[:], raw[:])
	text[8], text[13], text[18], text[23] = '-', '-', '-', '-'
	return string(text[:])
}

// scaled returns n, or a small part of it with -short.
func scaled(n int) int {
	if testing.Short() {
		return n / 100
	}
	return n
}

// BenchmarkMemory reports the heap of each peer at its capacity, with the strings that it keeps.
func BenchmarkMemory(b *testing.B) {
	capacity := scaled(100_000)
	for b.Loop() {
		for _, peer := range peers {
			before := heap()
			known := peer.open(b, capacity)
			for n := range capacity {
				known(uuid(n))
			}
			b.ReportMetric((heap()-before)/float64(capacity), peer.name+"-B/id")
			runtime.KeepAlive(known)
		}
	}
}

// BenchmarkPause reports the longest pause of a guard that grows to 10 million ids. Each shard grows in
// one call, so the figure is the median of the 32 slowest calls, which leaves out interruptions.
func BenchmarkPause(b *testing.B) {
	capacity := scaled(10_000_000)
	for b.Loop() {
		known, slowest := newIdem(b, capacity), make([]time.Duration, 32)
		for n := range capacity / 2 {
			id, start := uuid(n), time.Now()
			known(id)
			if took := time.Since(start); took > slowest[0] {
				slowest[0] = took
				slices.Sort(slowest)
			}
		}
		b.ReportMetric(float64(slowest[len(slowest)/2].Microseconds()), "µs/pause")
	}
}

func heap() float64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

// BenchmarkPeers reports the time that each peer takes for an id. In one iteration each has a turn.
func BenchmarkPeers(b *testing.B) {
	b.Run("100k", func(b *testing.B) { benchmarkPeers(b, scaled(100_000)) })
	b.Run("1M", func(b *testing.B) { benchmarkPeers(b, scaled(1_000_000)) })
}

func benchmarkPeers(b *testing.B, capacity int) {
	var subjects []*subject
	for _, peer := range peers {
		subjects = append(subjects, &subject{name: peer.name, known: peer.open(b, capacity)})
	}
	run := func(name string, w workload) {
		b.Run(name+"/serial", func(b *testing.B) { compare(b, subjects, w, serial) })
		b.Run(name+"/parallel", func(b *testing.B) { compare(b, subjects, w, parallel) })
	}

	fill(subjects, capacity*8/10) // no shard of any peer has evicted yet
	run("duplicate", workload{next: (*subject).anyID, duplicates: true})
	run("recent", workload{next: (*subject).recentID, duplicates: true})
	fill(subjects, capacity*12/10) // all that have a bound are evicting
	run("new", workload{next: (*subject).newID})
}

// subject is a peer under test.
type subject struct {
	name  string
	known deduplicator
	seen  int // how many different ids it was given
}

func (s *subject) newID() string {
	s.seen++
	return uuid(s.seen)
}

func (s *subject) anyID() string { return uuid(s.seen - rand.IntN(s.seen)) }

// recentID returns one of so few ids that they stay in the processor's cache.
func (s *subject) recentID() string { return uuid(s.seen - rand.IntN(scaled(1000))) }

func fill(subjects []*subject, ids int) {
	for _, s := range subjects {
		for s.seen < ids {
			s.known(s.newID())
		}
	}
}

type workload struct {
	next       func(*subject) string
	duplicates bool // what a peer must say of each id
}

// A schedule says how a turn is divided into slices, which are timed one by one.
type schedule struct {
	goroutines int
	slices     int
	ids        int // of one goroutine in one slice
}

var (
	// Most serial slices end before the operating system interrupts them. Parallel ones are
	// longer, so that starting the goroutines hardly counts.
	serial   = schedule{goroutines: 1, slices: 40, ids: 500}
	parallel = schedule{goroutines: runtime.GOMAXPROCS(0), slices: 1, ids: 10_000}
)

// compare lets the subjects take turns, and reports the median slice of each. The order is random,
// since a turn inherits the garbage of the one before.
func compare(b *testing.B, subjects []*subject, w workload, plan schedule) {
	ids := make([]string, plan.goroutines*scaled(plan.ids))
	times := make(map[*subject][]time.Duration)
	runtime.GC()
	for b.Loop() {
		for _, turn := range rand.Perm(len(subjects)) {
			s := subjects[turn]
			for range plan.slices {
				for i := range ids {
					ids[i] = w.next(s)
				}
				times[s] = append(times[s], s.timeSlice(b, ids, w.duplicates, plan.goroutines))
			}
		}
	}
	b.ReportMetric(0, "ns/op")
	for s, all := range times {
		slices.Sort(all)
		b.ReportMetric(float64(all[len(all)/2])/float64(len(ids)), s.name+"-ns/id")
	}
}

// timeSlice returns how long some goroutines, of which the caller is one, take for the ids.
func (s *subject) timeSlice(b *testing.B, ids []string, duplicates bool, goroutines int) time.Duration {
	handle := func(ids []string) {
		for _, id := range ids {
			if s.known(id) != duplicates {
				b.Errorf("%s: known(%s) is not %v", s.name, id, duplicates)
				return
			}
		}
	}
	share := len(ids) / goroutines
	var others sync.WaitGroup
	start := time.Now()
	for part := range slices.Chunk(ids[share:], share) {
		others.Go(func() { handle(part) })
	}
	handle(ids[:share])
	others.Wait()
	return time.Since(start)
}
