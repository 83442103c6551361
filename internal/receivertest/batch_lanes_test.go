//go:build go1.25

package receivertest

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/idem-go/idem"
)

// scripted returns a scene with a message for each letter of script, which come the given time apart. The
// letter is the result of the message's first call: it succeeds, fails, is a duplicate or is postponed.
func scripted(script string, apart time.Duration, opts BatchOptions, retry func(ids []string) error) *batchScene {
	results := map[byte]error{'s': nil, 'f': Transient(errBroken), 'd': ErrDuplicate, 'p': WithOutcome(nil, Postpone)}
	var seen sync.Map
	s := newBatchScene(len(script), opts, func(_ context.Context, ids []string) error {
		if _, again := seen.LoadOrStore(ids[0], true); again {
			return retry(ids)
		}
		i, _ := strconv.Atoi(ids[0])
		return results[script[i]]
	})
	delays := make([]time.Duration, len(script))
	for i := range delays {
		delays[i] = time.Duration(i) * apart
	}
	s.Handle = arrivingAfter(s.Handle, s.deliveries, delays...)
	return s
}

func times(n int, letters string) string { return strings.Repeat(letters, n) }

func backoffOf(d time.Duration) func(int) time.Duration { return func(int) time.Duration { return d } }

// The test measures the pause before the last message of each script.
func TestNewMessagesPauseOnlyInAnOutage(t *testing.T) {
	for script, pause := range map[string]time.Duration{
		times(6, "f") + "s":                    0,
		times(7, "f") + "s":                    6 * callTime,
		times(20, "f") + "s":                   time.Second,
		times(20, "fs") + "ffs":                0,
		times(20, "s") + times(7, "f") + "s":   6 * callTime,
		times(7, "fd") + "s":                   0,
		times(6, "fd") + "fs":                  12 * callTime,
		times(6, "f") + "pfs":                  0,
		times(20, "f") + "sfs":                 0,
		times(20, "f") + times(7, "s") + "ffs": callTime,
		times(20, "f") + times(8, "s") + "ffs": 0,
	} {
		synctest.Test(t, func(t *testing.T) {
			s := scripted(script, 0, BatchOptions{Size: 1, Concurrency: 1}, func([]string) error { return nil })
			s.Backoff = backoffOf(time.Hour)
			s.consume(t.Context(), t, len(script))
			last := len(script) - 1
			require.InDelta(t, pause, s.began[last].Sub(s.began[last-1])-callTime, float64(pause/8), script)
		})
	}
}

func TestRetriesPauseWhileNewMessagesHaveADeficit(t *testing.T) {
	for script, pause := range map[string]time.Duration{"f": time.Second, "fd": time.Second, "fs": 0} {
		synctest.Test(t, func(t *testing.T) {
			s := scripted(script, time.Second, BatchOptions{Size: 1}, downFor(time.Minute))
			s.Backoff = backoffOf(time.Nanosecond)
			s.consume(t.Context(), t, len(script))
			last := len(s.began) - 1
			require.InDelta(t, pause, s.began[last].Sub(s.began[last-1])-callTime, float64(pause/8+time.Microsecond), script)
		})
	}
}

func downFor(d time.Duration) func([]string) error {
	end := time.Now().Add(d)
	return func([]string) error {
		if time.Now().Before(end) {
			return Transient(errBroken)
		}
		return nil
	}
}

func TestBatchesOfRetriesShrinkAmongMessagesThatAreDownAndGrowAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		call := downFor(time.Minute)
		s := newBatchScene(17, BatchOptions{Size: 16, Concurrency: 1}, func(_ context.Context, ids []string) error {
			if ids[0] == "0" {
				return nil
			}
			return call(ids)
		})
		s.Backoff = backoffOf(time.Nanosecond) // so that all are back for the next call
		s.consume(t.Context(), t, 17)
		require.Equal(t, []int{12, 9, 7, 5, 4, 3, 2, 1, 1}, s.sizes()[3:12], "after two batches of new messages, and one of retries")
		require.Equal(t, []int{1, 1, 2, 4, 8, 1}, s.sizes()[len(s.sizes())-6:])
		require.Len(t, s.settledAs(Ack), 17)
	})
}

func TestAnOutageGivesBatchesOfRetriesTheirFullSize(t *testing.T) {
	for failed, size := range map[int]int{6: 1, 7: 7} {
		synctest.Test(t, func(t *testing.T) {
			s := scripted(times(failed, "f"), time.Minute, BatchOptions{Size: 10, Concurrency: 1}, downFor(time.Duration(failed)*time.Minute))
			s.Backoff = backoffOf(time.Nanosecond)
			s.consume(t.Context(), t, failed)
			stillDown := s.sizes()[:len(s.calls)-failed]
			require.InDelta(t, size, slices.Max(stillDown), float64(size/7), "the last message may miss the first full batch")
		})
	}
}

func TestInAnOutageABatchOfRetriesHasASecondToFill(t *testing.T) {
	const apart, usual = 2 * time.Second, 50 * time.Millisecond
	for script, linger := range map[string]time.Duration{
		times(6, "f"): usual, times(7, "f"): time.Second, times(7, "f") + "s": usual, times(8, "f") + "s": time.Second,
	} {
		synctest.Test(t, func(t *testing.T) {
			s := scripted(script, apart, BatchOptions{Size: 10}, func(ids []string) error {
				if ids[0] == "0" {
					time.Sleep(5 * time.Second) // the next retry finds this call running
				}
				return nil
			})
			s.Backoff = backoffOf(time.Minute)
			s.consume(t.Context(), t, len(script))
			retries := s.began[len(script):]
			require.InDelta(t, apart+linger, retries[1].Sub(retries[0]), float64(callTime), script)
		})
	}
}

func TestBatchesDoNotPauseWhileSomeMessagesSucceed(t *testing.T) {
	for _, success := range []error{nil, WithOutcome(errBroken, Ack), WithOutcome(nil, Postpone)} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			var seen sync.Map
			s := newBatchScene(100, BatchOptions{Size: 5, Concurrency: 1}, func(_ context.Context, ids []string) error {
				results := slices.Repeat(BatchErrors{success}, len(ids))
				if _, again := seen.LoadOrStore(ids[0], true); !again {
					results[0] = Transient(errBroken)
				}
				return results.Err()
			})
			s.consume(t.Context(), t, 10)
			require.Less(t, time.Since(began), time.Second, success)
		})
	}
}
