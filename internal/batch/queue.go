package batch

import (
	"context"
	"time"
)

// Queue gathers items as a [Batcher] does, for a function that hands out the results itself.
type Queue[T any] struct{ batcher *Batcher[T, struct{}] }

// NewQueue returns a Queue that passes its items to run, which owns the slice.
func NewQueue[T any](limits Limits, run func([]T)) *Queue[T] {
	return &Queue[T]{New(limits, func(_ context.Context, items []T) ([]Result[struct{}], error) {
		run(items)
		return make([]Result[struct{}], len(items)), nil
	})}
}

// Add queues an item. withdraw takes it out again, and reports false if run has got it already.
func (q *Queue[T]) Add(item T) (withdraw func() bool) {
	c := q.batcher.enqueue(context.Background(), item)
	return func() bool { return q.batcher.abandon(c) }
}

// Pause lets no batch begin for d.
func (q *Queue[T]) Pause(d time.Duration) {
	if d > 0 {
		q.batcher.mu.Lock()
		defer q.batcher.mu.Unlock()
		q.batcher.pausedUntil = time.Now().Add(d)
	}
}
