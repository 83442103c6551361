package batch

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

var errNegative = errors.New("negative")

func double(items []int) []Result[int] {
	results := make([]Result[int], len(items))
	for i, n := range items {
		if n < 0 {
			results[i].Err = errNegative
		} else {
			results[i].Value = 2 * n
		}
	}
	return results
}

// heldRequest gets its response when the test closes release.
type heldRequest struct {
	ctx     context.Context
	items   []int
	release chan struct{}
}

type harness struct {
	*Batcher[int, int]
	t        *testing.T
	requests chan heldRequest
}

func newHarness(t *testing.T, limits Limits) *harness {
	h := &harness{t: t, requests: make(chan heldRequest)}
	h.Batcher = New(limits, func(ctx context.Context, items []int) ([]Result[int], error) {
		r := heldRequest{ctx, items, make(chan struct{})}
		h.requests <- r
		select {
		case <-r.release:
			return double(items), nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	})
	return h
}

func (h *harness) start(ctx context.Context, n int) <-chan Result[int] {
	result := make(chan Result[int], 1)
	go func() {
		value, err := h.Do(ctx, n)
		result <- Result[int]{value, err}
	}()
	return result
}

// enqueue starts a call that has to wait, and returns once it does.
func (h *harness) enqueue(ctx context.Context, n int) <-chan Result[int] {
	result := h.start(ctx, n)
	testkit.Eventually(h.t, "the call is in the queue", func() bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		return len(h.queue) > 0 && h.queue[len(h.queue)-1].item == n
	})
	return result
}

func (h *harness) expect(items ...int) heldRequest {
	h.t.Helper()
	r := testkit.Receive(h.t, "a request", h.requests)
	require.Equal(h.t, items, r.items)
	return r
}

func TestWaitingCallsShareARequest(t *testing.T) {
	h, ctx := newHarness(t, Limits{Size: 2}), t.Context()
	h.start(ctx, 1)
	first := h.expect(1)
	good, bad := h.enqueue(ctx, 2), h.enqueue(ctx, -3)
	h.enqueue(ctx, 4)
	close(first.release)
	close(h.expect(2, -3).release)
	h.expect(4)
	assert.Equal(t, Result[int]{Value: 4}, <-good)
	assert.Equal(t, Result[int]{Err: errNegative}, <-bad)
}

func TestLingerDelaysNeitherALoneCallNorAFullRequest(t *testing.T) {
	h, ctx := newHarness(t, Limits{Size: 2, InFlight: 4, Linger: time.Hour}), t.Context()
	h.start(ctx, 1)
	lone := h.expect(1)
	h.enqueue(ctx, 2)
	h.start(ctx, 3)
	full := h.expect(2, 3)
	h.enqueue(ctx, 4)
	close(lone.release)
	close(full.release)
	h.expect(4)
}

func TestLingerEndsWhileARequestHangs(t *testing.T) {
	h := newHarness(t, Limits{Size: 2, InFlight: 3, Linger: 5 * time.Millisecond})
	for n := range 3 {
		h.start(t.Context(), n)
		h.expect(n)
	}
}

func TestRefillKeepsAFreePlaceOnlyWhileAnotherRequestIsInFlight(t *testing.T) {
	h, ctx := newHarness(t, Limits{Size: 2, InFlight: 2, Refill: time.Hour}), t.Context()
	firstResult := h.start(ctx, 1)
	first := h.expect(1)
	h.start(ctx, 2)
	second := h.expect(2)
	h.enqueue(ctx, 3)
	close(first.release)
	<-firstResult
	h.mu.Lock()
	assert.Equal(t, 1, h.inFlight)
	h.mu.Unlock()
	h.start(ctx, 4)
	full := h.expect(3, 4)
	h.enqueue(ctx, 5)
	close(second.release)
	close(full.release)
	h.expect(5)
}

func TestACallersContextAffectsOnlyItsCall(t *testing.T) {
	h := newHarness(t, Limits{Size: 10})
	h.start(t.Context(), 1)
	first := h.expect(1)

	latest := time.Now().Add(2 * time.Hour)
	queuedCtx, cancelQueued := context.WithCancel(t.Context())
	earlyCtx, cancelEarly := context.WithTimeout(t.Context(), time.Hour)
	lateCtx, cancelLate := context.WithDeadline(t.Context(), latest)
	queued, early, late := h.enqueue(queuedCtx, 2), h.enqueue(earlyCtx, 3), h.enqueue(lateCtx, 4)
	cancelQueued()
	err := (<-queued).Err
	assert.ErrorIs(t, err, ErrNotSent)
	assert.ErrorIs(t, err, context.Canceled)

	close(first.release)
	shared := h.expect(3, 4)
	deadline, _ := shared.ctx.Deadline()
	assert.Equal(t, latest, deadline)
	cancelEarly()
	assert.Equal(t, context.Canceled, (<-early).Err)
	assert.NoError(t, shared.ctx.Err())
	cancelLate()
	<-late
	assert.Error(t, shared.ctx.Err(), "nobody waits for the request")
}

func TestAFailedRequestFreesItsPlace(t *testing.T) {
	for want, send := range map[string]SendFunc[int, int]{
		"negative":  func(context.Context, []int) ([]Result[int], error) { return nil, errNegative },
		"0 results": func(context.Context, []int) ([]Result[int], error) { return nil, nil },
		"in a hook": func(context.Context, []int) ([]Result[int], error) { panic("in a hook") },
	} {
		b := New(Limits{}, send)
		for range 2 {
			_, err := b.Do(t.Context(), 1)
			assert.ErrorContains(t, err, want)
		}
	}
}

func TestLimitsAndResultsHoldUnderLoad(t *testing.T) {
	const callers, each = 32, 100
	limits := Limits{Size: 5, InFlight: 3, Linger: 50 * time.Microsecond}
	var (
		inFlight atomic.Int32
		sent     [callers * each]atomic.Bool
		wg       sync.WaitGroup
	)
	b := New(limits, func(_ context.Context, items []int) ([]Result[int], error) {
		defer inFlight.Add(-1)
		assert.LessOrEqual(t, int(inFlight.Add(1)), limits.InFlight)
		assert.LessOrEqual(t, len(items), limits.Size)
		for _, n := range items {
			assert.False(t, sent[n].Swap(true), "sent twice")
		}
		return double(items), nil
	})
	for caller := range callers {
		wg.Add(1)
		go func() {
			defer wg.Done()
			random := rand.New(rand.NewPCG(1, uint64(caller)))
			for n := caller * each; n < (caller+1)*each; n++ {
				ctx, cancel := context.WithTimeout(t.Context(), time.Microsecond<<random.IntN(20))
				value, err := b.Do(ctx, n)
				cancel()
				if err == nil {
					assert.Equal(t, 2*n, value)
				} else if errors.Is(err, ErrNotSent) {
					assert.False(t, sent[n].Swap(true), "sent all the same")
				}
			}
		}()
	}
	wg.Wait()
}
