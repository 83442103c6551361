//go:build go1.25

package idemoutbox

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRunsGrowAndAreDeletedAtOnce(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.heedsFocus = true
		h.enqueue(slices.Repeat([]string{"a"}, 330)...)
		h.start(Relay{Publisher: PublisherFunc(func(_ context.Context, msgs []Message) []error {
			assert.Len(t, msgs, 1)
			return []error{nil}
		})})
		require.Equal(t, []int{1, 2, 4, 8, 16, 32, 64, 100, 100, 3}, h.deletes)
	})
}

func TestRunsGrowOnASlowDatabase(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.heedsFocus = true
		h.enqueue(slices.Repeat([]string{"a"}, 15)...)
		h.start(Relay{Store: faultyStore{h, func(context.Context, string) error {
			time.Sleep(2 * slowAfter)
			return nil
		}}})
		h.after(10 * time.Second)
		require.Equal(t, []int{1, 2, 4, 8}, h.deletes)
	})
}

func TestARunEndsAtItsFirstFailure(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		var failed atomic.Bool
		h.heedsFocus = true
		h.enqueue("a1", "a2", "a3", "b1", "b2", "b3")
		h.start(Relay{Publisher: h.broker(func(_ context.Context, m Message) error {
			if m.ID == "a2" && !failed.Swap(true) {
				return errDown
			}
			return nil
		})})
		require.Equal(t, "a1 b1 b2 b3 a2 a3", h.after(time.Second))
		require.Contains(t, h.observed(), "a3 published 1")
	})
}

func TestARunYieldsToOtherKeysAndToAStop(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		const confirm = 10 * time.Millisecond
		h.heedsFocus = true
		h.enqueue(slices.Repeat([]string{"a"}, 1000)...)
		stop := h.start(Relay{Publisher: h.slowFor("a", confirm)})
		h.after(1275 * time.Millisecond)
		h.enqueue("b")
		before := h.after(waveTime + confirm)
		require.Contains(t, before, "b")
		require.LessOrEqual(t, slices.Max(h.deletes), int(waveTime/confirm)+1)

		stop()
		require.Equal(t, before+" a", h.after(0))
		require.Len(t, h.rows, 1000-strings.Count(h.after(0), "a"))
	})
}

func TestAFirstRetryDoesNotWaitForTheScan(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		var failed atomic.Bool
		h.heedsFocus = true
		h.enqueue(strings.Split("abcdefghijklmnopqrstuvwxy", "")...)
		for _, r := range h.rows {
			r.Attempts = 5
		}
		h.enqueue("z")
		h.start(Relay{BatchSize: 1, Publisher: h.broker(func(_ context.Context, m Message) error {
			if m.ID != "z" || !failed.Swap(true) {
				return errDown
			}
			return nil
		})})
		require.Equal(t, "z", h.after(defaultPollInterval))
	})
}

func TestRecentFailuresAreBoundedForEachTopic(t *testing.T) {
	var recent recentFailures
	add := func(topic string, seq int64, n int) {
		recent.add(slices.Repeat([]Event{{Result: Retried, Attempt: 1, Seq: seq, Message: Message{Topic: topic}}}, n))
	}
	add("healthy", 1, 1)
	add("missing", 2, 2*maxRecent)
	require.Contains(t, recent.seqs(), int64(1))
	for _, topic := range strings.Split("abcde", "") {
		add(topic, 3, maxRecent)
	}
	require.Equal(t, slices.Repeat([]int64{3}, maxRecent), recent.seqs())
}

func TestAKeyGoesOnAfterItsRetryWhereverTheScanStands(t *testing.T) {
	simulate(t, func(t *testing.T, h *harness) {
		h.heedsFocus = true
		h.enqueue(strings.Split("abcdefghijklmnopqrstuvwxyz", "")...)
		for _, r := range h.rows {
			r.Attempts, r.parked = 1, r.ID != "a"
		}
		h.enqueue("a2")
		h.start(Relay{BatchSize: 1, Store: faultyStore{h, func(context.Context, string) error {
			time.Sleep(100 * time.Millisecond)
			return nil
		}}})
		require.Equal(t, "a a2", h.after(time.Second))
	})
}
