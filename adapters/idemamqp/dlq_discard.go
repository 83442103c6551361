package idemamqp

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/internal/adapter"
)

// Discard deletes the dead letters that the filter selects, for good, and returns how many, also with
// an error. It calls progress, unless it is nil, for each of them before it looks at the next.
//
// The filter must have IDs, Origin or Where. An id that selects nothing is an error that wraps
// [idemdlq.ErrNotFound], unless the filter's Limit was reached. Discard has the limits of List, and
// needs the same permissions.
//
// RabbitMQ doesn't confirm an ack. So after an error, the last dead letters that were counted may
// still be in the queue.
func (q *DeadLetters) Discard(ctx context.Context, filter idemdlq.Filter, progress func(idemdlq.Letter)) (discarded int, err error) {
	progress, notFound := adapter.TrackIDs(filter, progress)
	discarded, err = q.discard(ctx, filter, progress)
	if err != nil {
		return discarded, fmt.Errorf("idemamqp: discarding from %q: %w", q.from, err)
	}
	return discarded, notFound()
}

func (q *DeadLetters) discard(ctx context.Context, filter idemdlq.Filter, progress func(idemdlq.Letter)) (discarded int, err error) {
	if err := adapter.CheckDiscard(filter); err != nil {
		return 0, err
	}
	source, err := q.openScan(ctx, filter)
	if err != nil {
		return 0, err
	}
	defer func() { err = cmp.Or(err, source.close(ctx)) }()
	if err := source.checkUnlimited(ctx); err != nil {
		return 0, err
	}
	for {
		letter, err := source.next(ctx)
		switch {
		case errors.Is(err, errEndOfScan):
			return discarded, nil
		case err != nil:
			return discarded, err
		}
		// Each ack goes out before the next get or page, which waits for the queue. A longer burst of
		// acks would pile up in the channel of a quorum queue, and be lost when the channel closes.
		if err := source.remove(letter); err != nil {
			return discarded, fmt.Errorf("message %q: %w", letter.ID, err)
		}
		discarded++
		progress(letter.Letter)
	}
}
