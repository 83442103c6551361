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

// SetLinger changes [Limits.Linger].
func (q *Queue[T]) SetLinger(d time.Duration) {
	q.batcher.mu.Lock()
	defer q.batcher.mu.Unlock()
	q.batcher.limits.Linger = d
}

// NewRetryQueue is NewQueue for items of which some have to be passed alone. limit returns the most
// items in the next batch. It and isAlone are called under a lock.
func NewRetryQueue[T any](limits Limits, limit func() int, isAlone func(T) bool, run func([]T)) *Queue[T] {
	q := NewQueue(limits, run)
	q.batcher.size = func(queue []*call[T, struct{}]) int {
		size := limit()
		for i, c := range queue[:min(size, len(queue))] {
			if isAlone(c.item) {
				return max(1, i)
			}
		}
		return size
	}
	return q
}
