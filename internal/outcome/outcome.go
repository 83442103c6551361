// Package outcome has the one rule by which a handler's error is read. Package idem imports it, so
// idem.Outcome is a type parameter here. Other modules import it too, so its API is frozen.
package outcome

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
)

// The values of idem.Outcome that the rule needs.
const (
	unsettled = 0
	ack       = 1
)

var (
	// ErrDuplicate is wrapped by idem.ErrDuplicate.
	ErrDuplicate = errors.New("idem: the message was handled before")
	// ErrTransient is matched by each result of idem.Transient.
	ErrTransient = errors.New("idem: transient error")
)

// chooser is a result of idem.WithOutcome.
type chooser[O ~uint8] interface{ Outcome() O }

// Of returns the idem.Outcome that err asks for: Ack for nil, and Unsettled for a plain error.
//
// The first outcome in the error's tree decides, but a duplicate of one step must not hide the
// failure of another. So a duplicate is ignored beside any other part of a list of errors, such as
// errors.Join makes. Several %w may only add detail to a duplicate, so there it is ignored only
// beside a part that is transient or has an outcome other than Ack.
func Of[O ~uint8](err error) O {
	outcome, _ := read[O](err)
	return outcome
}

// IsDuplicate reports whether err means that the message was handled before, and is to be acked.
func IsDuplicate[O ~uint8](err error) bool {
	outcome, overruled := read[O](err)
	return outcome == ack && !overruled && errors.Is(err, ErrDuplicate)
}

// read returns the outcome of err, and whether other parts have overruled any duplicates in it. It
// doesn't look at the cause of a single outcome, whose methods may panic, as those of a nil pointer do.
func read[O ~uint8](err error) (outcome O, overruled bool) {
	if outcome := first[O](err); err == nil || outcome != ack {
		return outcome, false
	}
	parts, isWrapping := partsOf[O](err)
	var hasDuplicate, hasOther, hasFailure bool
	for _, part := range parts {
		switch asked, overruled := read[O](part); {
		case part == nil:
		case asked == ack && !overruled && errors.Is(part, ErrDuplicate):
			hasDuplicate = true
		default:
			outcome, hasOther = cmp.Or(outcome, asked), true
			hasFailure = hasFailure || asked != ack && (asked != unsettled || errors.Is(part, ErrTransient))
		}
	}
	if onlyDetail := isWrapping && hasDuplicate && !hasFailure; !hasOther || onlyDetail {
		return ack, false
	}
	return outcome, true
}

// first returns the first outcome in the tree of err.
func first[O ~uint8](err error) O {
	if err == nil {
		return ack
	}
	var chosen chooser[O]
	if errors.As(err, &chosen) {
		return chosen.Outcome()
	}
	return unsettled
}

// wrappingType is the type of an error with several %w.
var wrappingType = reflect.TypeOf(fmt.Errorf("%w%w", ErrDuplicate, ErrTransient))

// partsOf returns the errors at the first fork in the chain of err, and whether several %w made that
// fork. It returns none if an outcome comes before the fork, since that decides for all parts.
func partsOf[O ~uint8](err error) (parts []error, isWrapping bool) {
	for ; err != nil; err = errors.Unwrap(err) {
		switch fork := err.(type) { //nolint:errorlint // this walks the chain
		case chooser[O]:
			return nil, false
		case interface{ Unwrap() []error }:
			return fork.Unwrap(), reflect.TypeOf(err) == wrappingType
		case interface{ WrappedErrors() []error }: // hashicorp/go-multierror
			return fork.WrappedErrors(), false
		}
	}
	return nil, false
}
