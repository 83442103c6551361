package idem

import (
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"sync"
	"time"
)

// ErrInvalidOption is wrapped by every error about an option or a wrong argument, such as
// a nil client. The error's text names the option, its value and the bound.
//
// If you restart the Run of an adapter or a relay in a loop, give up on this error and on
// [ErrInvalidReceiver], since the next Run would fail in the same way. On JetStream, the error for a
// missing dead-letter stream also wraps ErrInvalidOption.
//
// These errors wrap neither of the two, so such a loop keeps trying:
//   - The broker is down.
//   - The broker refuses the password.
//   - The queue to consume is missing, or is set up wrongly.
//   - Your own dial function fails, for example because its URL is malformed.
var ErrInvalidOption = errors.New("idem: invalid option")

// Option sets one property of a guard. A zero value is an error, not the default: leave
// the option out to get the default.
type Option interface{ apply(c *config) error }

type config struct {
	window     time.Duration
	maxTracked int
	lease      time.Duration
	identity   MessageIdentity
	mode       Mode
	clock      Clock        // nil: the standard one
	logger     *slog.Logger // nil: slog.Default()
}

const defaultLease = time.Hour

func newConfig(opts []Option) (config, error) {
	c := config{window: 5 * time.Minute, maxTracked: 100_000, lease: defaultLease}
	for i, opt := range opts {
		if opt == nil {
			return config{}, fmt.Errorf("%w: option %d of %d is nil", ErrInvalidOption, i+1, len(opts))
		}
		if err := opt.apply(&c); err != nil {
			return config{}, err
		}
	}
	return c, nil
}

func (c config) String() string {
	return fmt.Sprintf("window %v, maxTracked %d, lease %v, %v, %v", c.window, c.maxTracked, c.lease, c.identity, c.mode)
}

type optionFunc func(c *config) error

func (f optionFunc) apply(c *config) error { return f(c) }

// WithWindow sets for how long a completed message is remembered: for at least half of
// d and at most d. The default is 5 minutes. It must be greater than 0.
func WithWindow(d time.Duration) Option {
	return optionFunc(func(c *config) error {
		if d <= 0 {
			return fmt.Errorf("%w: WithWindow(%v): the window must be greater than 0", ErrInvalidOption, d)
		}
		c.window = d
		return nil
	})
}

// WithMaxTracked sets how many completed messages are remembered at most, and how many claims
// can be in flight: n of each. The guard makes room by dropping the older half of them, with a warning.
// So count on the newest 40 % of n. The default is 100,000. It must be at least 2.
//
// The guard stores a destination's name once, and not with each id. That holds for the first dozen
// destinations that it sees, and usually for several dozen. Later destinations, such as reply queues,
// are stored with each id, in up to 80 bytes. An idle guard frees no memory, since only its calls
// drop old ids.
func WithMaxTracked(n int) Option {
	return optionFunc(func(c *config) error {
		if n < 2 {
			return fmt.Errorf("%w: WithMaxTracked(%d): maxTracked must be at least 2", ErrInvalidOption, n)
		}
		c.maxTracked = n
		return nil
	})
}

// WithLease sets for how long a message stays in flight if its claim is never settled:
// for at least d and at most twice d. Then it may run again, so d must be longer than
// any handler takes; with a [Receiver], which keeps a claim over several runs, twice as
// long. The default is 1 hour. It must be greater than 0.
func WithLease(d time.Duration) Option {
	return optionFunc(func(c *config) error {
		if d <= 0 {
			return fmt.Errorf("%w: WithLease(%v): the lease must be greater than 0", ErrInvalidOption, d)
		}
		c.lease = d
		return nil
	})
}

// WithMessageIdentity sets what makes two deliveries the same message. The default is
// [IDAndDestination].
func WithMessageIdentity(m MessageIdentity) Option {
	return optionFunc(func(c *config) error {
		if m > IDOnly {
			return fmt.Errorf("%w: WithMessageIdentity(%v): it must be IDAndDestination or IDOnly", ErrInvalidOption, m)
		}
		c.identity = m
		return nil
	})
}

// WithLogger sets the logger for the guard's warnings, and for the duplicates that [Do] skips.
// The default is slog.Default(). It must not be nil.
func WithLogger(logger *slog.Logger) Option {
	return optionFunc(func(c *config) error {
		if logger == nil {
			return fmt.Errorf("%w: WithLogger(nil): the logger must not be nil", ErrInvalidOption)
		}
		c.logger = logger
		return nil
	})
}

// Clock tells the time. The clocks of github.com/benbjohnson/clock fit.
type Clock interface{ Now() time.Time }

// WithClock sets the clock, for tests. The default is the standard clock. It must not
// be nil. It may jump and be set back: time then goes on from there.
func WithClock(clock Clock) Option {
	return optionFunc(func(c *config) error {
		if isNil(clock) {
			return fmt.Errorf("%w: WithClock(%T(nil)): the clock must not be nil", ErrInvalidOption, clock)
		}
		c.clock = clock
		return nil
	})
}

// isNil also sees a nil pointer in an interface, which would panic later.
func isNil(clock Clock) bool {
	v := reflect.ValueOf(clock)
	return !v.IsValid() || v.Kind() == reflect.Pointer && v.IsNil()
}

// steadyClock turns the readings of an injected clock into a time that never goes back.
type steadyClock struct {
	clock Clock

	mu      sync.Mutex // protects the rest; not held while the clock is read
	last    time.Time
	elapsed time.Duration
}

// now returns how far the clock has come forward. A reading that is up to a second older than the
// last one may be from a call that was overtaken. An older one means that the clock was set back.
func (s *steadyClock) now() time.Duration {
	s.mu.Lock()
	before := s.last
	s.mu.Unlock()
	reading := s.clock.Now()

	s.mu.Lock()
	step := reading.Sub(s.last)
	if step.Abs() >= time.Second && !s.last.Equal(before) { // the other call's reading may be the newer one
		s.mu.Unlock()
		return s.now()
	}
	defer s.mu.Unlock()
	if step > 0 {
		s.elapsed += min(step, 1<<60) // 36 years: the sum must not overflow
	}
	if step > 0 || step <= -time.Second {
		s.last = reading
	}
	return s.elapsed
}
