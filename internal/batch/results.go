package batch

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// This file has what idem.Batch and idemstore.BatchInbox share about an idem.BatchErrors.

// ErrAgain is the result of a message that was rolled back for the sake of another. idem.Batch
// passes it to the handler again at once.
var ErrAgain = errors.New("another message of the batch has failed")

// ErrWrongLength is wrapped by the result of WrongLength.
var ErrWrongLength = errors.New("one for each message")

// WrongLength returns the error for results that don't fit their batch.
func WrongLength(results, messages int) error {
	return fmt.Errorf("idem: BatchErrors has %d results, must have %d: %w", results, messages, ErrWrongLength)
}

// Results is an idem.BatchErrors.
type Results interface {
	~[]error
	error
}

// Call passes handle a copy of messages. If handle reorders that, as by sorting it, nothing tells
// which order its Results have. So unless they are all nil they are wrapped, which makes them an error
// of the whole batch.
func Call[R Results, M any](messages []M, handle func([]M) error) error {
	passed := slices.Clone(messages)
	err := handle(passed)
	results, ok := err.(R) //nolint:errorlint // wrapped ones are an error of the whole batch already
	if ok && len(messages) > 1 && errors.Join(results...) != nil && !slices.EqualFunc(messages, passed, same) {
		return fmt.Errorf("idem: the handler has reordered its batch, so its BatchErrors can't be used: %w", err)
	}
	return err
}

func same[M any](a, b M) bool {
	if v := reflect.ValueOf(a); v.Comparable() {
		return v.Equal(reflect.ValueOf(b))
	}
	return reflect.DeepEqual(a, b)
}
