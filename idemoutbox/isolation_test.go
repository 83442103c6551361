//go:build go1.25

package idemoutbox

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// slowFor returns a Publisher that takes d to confirm each message whose id starts with prefix.
func (h *harness) slowFor(prefix string, d time.Duration) Publisher {
	return h.broker(func(ctx context.Context, m Message) error {
		if strings.HasPrefix(m.ID, prefix) {
			select {
			case <-time.After(d):
			case <-ctx.Done():
			}
		}
		return ctx.Err()
	})
}

// The end of the slow batch wakes the relay, so a2 waits for no poll.
func TestASlowFirstAttemptDelaysOnlyItsKey(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.enqueue("a1", "a2")
		h.start(Relay{Publisher: h.slowFor("a1", 5*time.Second)})
		h.enqueue("b1", "b2")
		require.Equal(t, "b1 b2", h.after(time.Second))
		require.Equal(t, "b1 b2 a1 a2", h.after(4*time.Second))
		require.Equal(t, "b1 b2 a1 a2", h.after(time.Minute))
	})
}

func TestABatchThatEndsDuringAFetchIsNotRepeated(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.enqueue("a1", "a2")
		h.start(Relay{Publisher: h.slowFor("a", time.Second), Store: faultyStore{h, func(_ context.Context, call string) error {
			if call == "Fetch" {
				time.Sleep(2 * time.Second)
			}
			return nil
		}}})
		require.Equal(t, "a1 a2", h.after(time.Minute))
	})
}

func TestAFullSlowBatchHoldsBackTheNext(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.enqueue("a1", "b1", "c1")
		h.start(Relay{BatchSize: 2, Publisher: h.slowFor("a", 5*time.Second)})
		require.Equal(t, "a1 b1 c1", h.after(5*time.Second))
	})
}

func TestASlowBatchAtTheBoundOnBytesHoldsBackTheNext(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.enqueue("a1")
		h.rows[0].Body = make([]byte, maxBatchBytes)
		h.start(Relay{Publisher: h.slowFor("a", 5*time.Second)})
		h.enqueue("b1")
		require.Equal(t, "a1 b1", h.after(6*time.Second))
	})
}

func TestWhileAllRetriesFailEachPollSendsOneBatch(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.enqueue("a1", "b1", "c1", "d1")
		for _, r := range h.rows {
			r.Attempts = 1
		}
		h.start(Relay{BatchSize: 1, Publisher: h.broker(func(context.Context, Message) error { return errDown })})
		for polls := 1; polls <= 4; polls++ {
			require.Len(t, h.observed(), polls)
			h.after(defaultPollInterval)
		}
	})
}

func TestAMessageThatFailsItsWholeBatchIsSingledOut(t *testing.T) {
	for name, poison := range map[string]func(context.Context){
		"panic": func(context.Context) { panic("boom") },
		"hang":  func(ctx context.Context) { <-ctx.Done() },
	} {
		simulate(t, func(t *testing.T, h *harness) {
			h.enqueue("a1", "b1", "b2", "c1", "d1")
			h.start(Relay{
				Backoff: func(int) time.Duration { return time.Second },
				Publisher: h.broker(func(ctx context.Context, m Message) error {
					if m.ID == "a1" {
						poison(ctx)
					}
					return ctx.Err()
				}),
			})
			var arrived []string
			for i := 0; i < 100 && len(arrived) < 4; i++ {
				arrived = strings.Fields(h.after(defaultTimeout))
			}
			require.ElementsMatch(t, []string{"b1", "b2", "c1", "d1"}, arrived, name)
		})
	}
}

func TestOnlyASlowPublisherPutsOffTheTurnOfFullBatches(t *testing.T) {
	simulate(t, func(t *testing.T, _ *harness) {
		r := &relayRun{Relay: Relay{Timeout: defaultTimeout, BatchSize: maxBatchSize}}
		ended := func(seconds time.Duration, confirmed, failed int) *batch {
			return &batch{
				relay: r, start: time.Now().Add(-seconds * time.Second), mayShrink: true,
				records: make([]Record, confirmed+failed), published: make([]int64, confirmed), failures: make([]Failure, failed),
			}
		}
		timeout := ended(10, 0, 10)
		for name, batches := range map[string][]*batch{
			"slow":                         {ended(2, 2, 0), ended(4, 4, 0), timeout},
			"slow, and just too late":      {ended(6, 2, 0), ended(11, 4, 0), timeout},
			"occasional good retries":      {ended(2, 2, 0), ended(4, 4, 0), timeout, timeout},
			"as slow at any size":          {ended(3, 2, 0), ended(3, 4, 0), timeout},
			"a message that fails is slow": {ended(1, 2, 0), ended(5, 3, 1), timeout},
		} {
			var limit retryLimit
			for _, b := range slices.Repeat(batches, smallTurn+1) {
				limit.update(b)
			}
			require.Equal(t, strings.HasPrefix(name, "slow"), limit.get() > 0, name)
		}
	})
}

func TestACutKeepsTheNewestOfTheRetriesThatHaveFailedLeastOften(t *testing.T) {
	limit := retryLimit{limit: 2}
	page := []Record{{Seq: 1, Attempts: 1}, {Seq: 2, Attempts: 2}, {Seq: 3, Attempts: 2}, {Seq: 4, Attempts: 3}}
	require.Equal(t, []Record{page[0], page[2]}, limit.cut(page))
}

// enqueueFailed commits a message for each letter, as if its first attempt had failed.
func (h *harness) enqueueFailed(letters string) {
	h.enqueue(strings.Split(letters, "")...)
	defer h.lock()()
	for _, r := range h.rows {
		r.Attempts = 1
	}
}

func TestAShortRunFindsAGoodRetryAtTheEndOfABacklog(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.enqueueFailed("zabcdefghijklmnopqrstuvwxy")
		h.start(Relay{BatchSize: 10, Publisher: h.broker(func(ctx context.Context, m Message) error {
			if m.ID == "z" {
				return nil
			}
			<-ctx.Done()
			return ctx.Err()
		})})
		require.Equal(t, "z", h.after(35*time.Second))
	})
}

func TestASmallBatchWaitsUntilThePreviousOneIsAbandoned(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		var calls atomic.Int32
		h.start(Relay{BatchSize: 10, Publisher: PublisherFunc(func(context.Context, []Message) []error {
			calls.Add(1)
			<-t.Context().Done()
			return nil
		})})
		h.enqueueFailed("abcdefghijklmnopqrstuvwxyz")
		h.after(2 * (defaultTimeout + abandonAfter))
		require.EqualValues(t, 2, calls.Load())
	})
}

func TestTheLimitOnRetriesEndsWithItsBacklog(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.start(Relay{BatchSize: 10, Publisher: h.slowFor("a", time.Hour)})
		h.enqueueFailed("abcdefghijkl")
		h.after(defaultTimeout / 2)
		unlock := h.lock()
		h.rows = nil // an operator discards them
		unlock()
		h.after(time.Minute)
		h.enqueueFailed("xyz")
		h.after(time.Second)
		require.Equal(t, []int{3}, h.deletes)
	})
}

func TestARelayThatCannotPublishLetsAStandbyTry(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.enqueue("a1", "a2")
		h.start(Relay{Publisher: h.broker(func(context.Context, Message) error { return errDown })})
		h.start(Relay{})
		require.Empty(t, h.after(29*time.Second))
		require.Equal(t, "a1 a2", h.after(30*time.Second))
		require.Equal(t, 1, h.logged("offers its lease"))
	})
}

func TestARelayThatPublishesSomethingKeepsItsLease(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		var confirmed atomic.Int32
		h.enqueue("a1")
		h.start(Relay{Publisher: h.broker(func(_ context.Context, m Message) error {
			if m.ID == "a1" {
				return errDown
			}
			confirmed.Add(1)
			return nil
		})})
		for range 10 {
			h.enqueue("b")
			h.after(20 * time.Second)
		}
		require.EqualValues(t, 10, confirmed.Load())
		require.Equal(t, 1, h.logged("is active"))
	})
}

// The scan of retries goes on where the last term left it.
func TestOfferingTheLeaseStarvesNoRetry(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.enqueue("a1", "b1", "c1", "d1", "e1", "f1", "g1", "z1")
		for _, r := range h.rows {
			r.Attempts = 1
		}
		h.start(Relay{BatchSize: 1, Publisher: h.broker(func(ctx context.Context, m Message) error {
			if m.ID != "z1" {
				<-ctx.Done()
			}
			return ctx.Err()
		})})
		require.Equal(t, "z1", h.after(2*time.Minute))
	})
}
