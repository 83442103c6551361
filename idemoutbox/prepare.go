package idemoutbox

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
)

// ErrInvalid is wrapped by the error of Enqueue for a message that it refuses. Nothing has
// been written then, and the transaction can go on.
var ErrInvalid = errors.New("idemoutbox: invalid message")

// Option configures the Enqueue of an outbox.
type Option func(*options)

type options struct {
	maxSize int
	headers []func(context.Context) map[string]string
}

// WithHeaders adds headers from the context of Enqueue, such as a trace's, to each message.
// A message's own headers win. The option may be given several times.
//
// No message fails for a tracing header. If Enqueue or the broker refuses a message, it is tried
// without baggage, then also without tracestate, and at last without traceparent. That is logged.
// Don't give a header of your own one of these names.
func WithHeaders(from func(ctx context.Context) map[string]string) Option {
	return func(o *options) {
		if from != nil {
			o.headers = append(o.headers, from)
		}
	}
}

// WithMaxSize sets the largest [Message.Size] that Enqueue accepts, instead of
// [DefaultMaxSize]. Set it a little below the broker's limit: a message that only the broker
// refuses is parked, and holds up its key.
func WithMaxSize(bytes int) Option {
	return func(o *options) { o.maxSize = bytes }
}

// Prepare is for authors of stores, whose Enqueue calls it before it writes anything. It
// returns msgs with their ids and the context's headers, or an error that wraps
// [ErrInvalid]. It doesn't change msgs.
func Prepare(ctx context.Context, msgs []Message, opts ...Option) ([]Message, error) {
	o := options{maxSize: DefaultMaxSize}
	for _, opt := range opts {
		opt(&o)
	}
	shared := map[string]string{}
	for _, from := range o.headers {
		maps.Copy(shared, from(ctx))
	}

	prepared := make([]Message, len(msgs))
	for i, m := range msgs {
		if m.ID == "" {
			m.ID = rand.Text()
		}
		if len(shared) > 0 {
			m.Headers = maps.Clone(shared)
			maps.Copy(m.Headers, msgs[i].Headers)
		}
		if err := m.fit(ctx, o.maxSize); err != nil {
			return nil, fmt.Errorf("%w (%d of %d): %w", ErrInvalid, i+1, len(msgs), err)
		}
		prepared[i] = m
	}
	return prepared, nil
}

const maxNameSize = 255

// ValidateName is for authors of stores. It returns an error unless name can be that of an
// outbox: 1 to 255 bytes of UTF-8 without NUL.
func ValidateName(name string) error {
	if name == "" {
		return fmt.Errorf("idemoutbox: the outbox's name is empty; it must have 1 to %d bytes", maxNameSize)
	}
	return validateText("idemoutbox: the outbox's name", name, maxNameSize)
}
