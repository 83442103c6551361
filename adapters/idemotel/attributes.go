package idemotel

import (
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/outcome"
	"go.opentelemetry.io/otel/attribute"
	semconv "go.opentelemetry.io/otel/semconv/v1.39.0"
)

// valid returns text as valid UTF-8, with escapes such as \xff if it isn't. The OTLP exporter
// would drop its whole batch over one invalid string.
func valid(text string) string {
	if utf8.ValidString(text) {
		return text
	}
	quoted := strconv.Quote(text)
	return quoted[1 : len(quoted)-1]
}

// wrapperTypes are the types of errors that say nothing about their cause. They are private to
// their packages, so they are taken from samples.
var wrapperTypes = []reflect.Type{
	reflect.TypeOf(fmt.Errorf("%w", io.EOF)),
	reflect.TypeOf(fmt.Errorf("%w %w", io.EOF, io.EOF)),
	reflect.TypeOf(errors.Join(io.EOF, io.EOF)),
	reflect.TypeOf(idem.WithOutcome(io.EOF, idem.Reject)),
	reflect.TypeOf(idem.Transient(io.EOF)),
}

// errorType returns the attribute error.type for the cause of err, or the first of its causes.
// Without a cause it is "_OTHER".
func errorType(err error) attribute.KeyValue {
	for slices.Contains(wrapperTypes, reflect.TypeOf(err)) {
		if joined, ok := err.(interface{ Unwrap() []error }); ok && len(joined.Unwrap()) > 0 {
			parts := joined.Unwrap()
			isFailure := func(part error) bool { return !outcome.IsDuplicate[idem.Outcome](part) }
			err = parts[max(slices.IndexFunc(parts, isFailure), 0)]
		} else {
			err = errors.Unwrap(err)
		}
	}
	return semconv.ErrorTypeKey.String(valid(semconv.ErrorType(err).Value.AsString()))
}
