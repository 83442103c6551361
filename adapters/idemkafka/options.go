package idemkafka

import (
	"fmt"
	"log/slog"
	"time"

	"github.com/idem-go/idem"
)

// Option sets a property of a [Source], for [Run] and [New].
type Option func(*Source)

// WithDeadLetterTopic sets the topic for rejected records, which the client must not consume.
// They keep key, value and headers, and get the headers idem-origin, as in "orders/0@17", idem-error,
// idem-timestamp and idem-first-id, as far as those fit. Without it no record can be rejected.
func WithDeadLetterTopic(topic string) Option {
	return func(s *Source) {
		if topic == "" {
			s.err = invalid("WithDeadLetterTopic(%q): the topic must not be empty", topic)
		}
		s.deadLetters = topic
	}
}

// WithRebalanceWait sets how long running handlers may go on when their partition is to go to
// another member. Then their context ends. The default is 10 seconds. It is capped at three
// quarters of kgo.RebalanceTimeout, after which the group would expel the member.
func WithRebalanceWait(wait time.Duration) Option {
	return func(s *Source) {
		if wait < 0 {
			s.err = invalid("WithRebalanceWait(%v): must be at least 0", wait)
		}
		s.revokeWait = wait
	}
}

// WithLogger sets the logger. The default, also for nil, is the receiver's with [Run], and
// slog.Default() with [New].
func WithLogger(logger *slog.Logger) Option {
	return func(s *Source) { s.logger = logger }
}

func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: idemkafka: %s", idem.ErrInvalidOption, fmt.Sprintf(format, args...))
}
