package idemoutbox

import (
	"context"
	"errors"
)

// Publisher sends messages to a broker. Test an implementation with idemtest.TestPublisher and
// idemtest.TestFullDestination. Only the second finds a publisher that doesn't wait for the broker.
//
// The destination must deduplicate by the message's ID, since a crash repeats a whole batch. So don't
// send mail or charge a card from a Publisher; docs/providers.md shows how to call a provider.
type Publisher interface {
	// Publish returns one result for each message. nil means that the broker has
	// confirmed it. A message with an error may have arrived too.
	//
	// msgs has at most one message of a key, so they may be sent in any order. Publish
	// doesn't change them, returns when ctx ends, and is safe for concurrent use.
	Publish(ctx context.Context, msgs []Message) []error
}

// PublisherFunc makes a function a [Publisher].
type PublisherFunc func(ctx context.Context, msgs []Message) []error

// Publish calls f.
func (f PublisherFunc) Publish(ctx context.Context, msgs []Message) []error { return f(ctx, msgs) }

// Permanent marks a result of Publish: the broker refuses this message, and would take
// others. The relay parks the message instead of retrying it, unless it is taken
// without its tracing headers: see [WithHeaders]. Permanent(nil) is nil.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return &permanentError{err}
}

// IsPermanent reports whether err, or an error that it wraps, comes from [Permanent].
func IsPermanent(err error) bool {
	var permanent *permanentError
	return errors.As(err, &permanent)
}

type permanentError struct{ error }

func (e *permanentError) Unwrap() error { return e.error }
