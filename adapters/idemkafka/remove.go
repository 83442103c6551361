package idemkafka

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/idem-go/idem/idemdlq"
)

// removeSelected calls remove for each extent of selected dead letters, once it knows that Kafka can
// delete them all and no others. The advice ends the error for one that is out of reach.
func (s *snapshot) removeSelected(ctx context.Context, filter idemdlq.Filter, advice string, remove func(context.Context, *snapshot, extent) error) error {
	extents, err := s.plan(ctx, filter, advice)
	if err != nil || len(extents) == 0 {
		return err
	}
	// This deletes nothing. If deleting is refused, each redrive would duplicate the first batch.
	err = s.deleteBefore(ctx, extents[0].partition, extents[0].from)
	switch {
	case errors.Is(err, kerr.PolicyViolation):
		return fmt.Errorf("%w: Kafka deletes no records from a compacted topic; "+
			"give the dead-letter topic a long retention.ms, and then cleanup.policy=delete: %w", idemdlq.ErrRefused, err)
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return fmt.Errorf("%w: %w", idemdlq.ErrRefused, err)
	}
	for i := 0; i < len(extents) && err == nil; i++ {
		err = remove(ctx, s, extents[i])
	}
	return err
}

// plan returns the extents that hold the selected dead letters and no others. Each begins at the
// start of its partition.
func (s *snapshot) plan(ctx context.Context, filter idemdlq.Filter, advice string) ([]extent, error) {
	if !filter.Selective() && filter.Limit == 0 {
		return s.extents, nil
	}
	var extents []extent
	count := 0
	for _, e := range s.extents {
		end, skipped := e.from, ""
		for letter, err := range s.records(ctx, e) {
			switch {
			case err != nil:
				return nil, err
			case !matches(letter, filter):
				skipped = letterID(letter)
			case skipped != "": // deleting this dead letter would delete the skipped one too
				return nil, fmt.Errorf("%w: the dead letter %s is behind %s, which isn't selected, and Kafka deletes only "+
					"from the start of a partition; %s", idemdlq.ErrRefused, letterID(letter), skipped, advice)
			default:
				end = letter.Offset + 1
				count++
			}
			if filter.LimitReached(count) {
				return append(extents, extent{e.partition, span{e.from, end}}), nil
			}
		}
		if end > e.from {
			extents = append(extents, extent{e.partition, span{e.from, end}})
		}
	}
	return extents, nil
}
