package simulation

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/idem-go/idem/internal/testkit"
)

func TestReceiver(t *testing.T) { receiverSimulation.runRange(t) }

func TestRecovery(t *testing.T) { recoverySimulation.runRange(t) }

func TestRelay(t *testing.T) { relaySimulation.runRange(t) }

var (
	receiverSimulation = simulation{test: "TestReceiver", fixedSeeds: 3000, play: playReceivers}
	recoverySimulation = simulation{test: "TestRecovery", fixedSeeds: 600, play: playRecovery}
	relaySimulation    = simulation{test: "TestRelay", fixedSeeds: 500, play: playRelays}
)

// simulation is one system, which each seed gives other settings, messages and faults.
type simulation struct {
	test       string
	fixedSeeds int // in the slow tier; the others run the first of them
	play       func(*world)
}

func (s simulation) runRange(t *testing.T) {
	seeds := cmp.Or(os.Getenv("IDEM_SEEDS"), fmt.Sprint("1-", s.fixedSeeds/testkit.ByTier(4, 20, 1)))
	from, to, _ := strings.Cut(seeds, "-")
	first, firstErr := strconv.ParseUint(from, 10, 63)
	last, lastErr := strconv.ParseUint(cmp.Or(to, from), 10, 63)
	if firstErr != nil || lastErr != nil || last < first {
		t.Fatalf("IDEM_SEEDS is %q, but must be a seed, or a range such as 1-100000", seeds)
	}
	s.runWhile(t, first, func(seed uint64) bool { return seed <= last })
}

// maxFailures ends a run early. So many seeds are enough to find a short history.
const maxFailures = 10

// runWhile runs consecutive seeds. For each broken promise it reports the shortest history.
func (s simulation) runWhile(t *testing.T, first uint64, more func(seed uint64) bool) {
	failed, shortest := map[promise][]uint64{}, map[promise]*world{}
	seed := first
	for failures := 0; more(seed) && failures < maxFailures; seed++ {
		w := s.runSeed(t, seed)
		if w.broken == "" {
			continue
		}
		failures++
		failed[w.broken] = append(failed[w.broken], seed)
		if other := shortest[w.broken]; other == nil || len(w.history) < len(other.history) {
			shortest[w.broken] = w
		}
	}
	for _, p := range slices.Sorted(maps.Keys(failed)) {
		seeds, w := failed[p], shortest[p]
		t.Errorf("%d of %d seeds break %q: %v\nseed %d: %s\n%s",
			len(seeds), seed-first, p, seeds, w.seed, s.command(w.seed), w.history)
	}
	t.Logf("ran the seeds %d-%d", first, seed-1)
}

// command repeats a seed many times, since jitter and the order of goroutines aren't seeded.
func (s simulation) command(seed uint64) string {
	return fmt.Sprintf("IDEM_SEEDS=%d go test ./test/simulation -run '^%s$' -count 200 -failfast", seed, s.test)
}

func (s simulation) runSeed(t *testing.T, seed uint64) *world {
	// A goroutine that spins, or waits for a mutex, stops the simulated clock.
	watchdog := time.AfterFunc(5*time.Minute, func() {
		debug.SetTraceback("all")
		panic("a seed doesn't end: " + s.command(seed))
	})
	defer watchdog.Stop()

	w := &world{seed: seed}
	blocked := inBubble(t, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.start = time.Now()
		s.play(w)
		w.pause(5 * time.Minute) // for the timeouts of killed processes
	})
	if blocked != nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.failAt(w.history[len(w.history)-1].at, nothingLeft, "%v", blocked)
	}
	return w
}

// inBubble calls f on a simulated clock. It returns an error if goroutines outlast f.
func inBubble(t *testing.T, f func()) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("%v", v)
		}
	}()
	synctest.Test(t, func(*testing.T) { f() })
	return nil
}
