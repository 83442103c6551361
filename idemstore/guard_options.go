package idemstore

import (
	"fmt"
	"log/slog"
	"time"

	"github.com/idem-go/idem"
)

const (
	defaultGuardWindow      = time.Hour
	defaultGuardLease       = 15 * time.Second
	defaultGuardCallTimeout = 500 * time.Millisecond
)

// Option sets one property of a [Guard].
type Option func(g *Guard)

// WithWindow sets how long the store remembers a message that was handled. The default is
// an hour. It must be greater than 0.
func WithWindow(d time.Duration) Option { return func(g *Guard) { g.window = d } }

// WithLease sets after how long the messages of a process that died can run elsewhere. The
// default is 15 seconds. It must be at least a second.
func WithLease(d time.Duration) Option { return func(g *Guard) { g.lease = d } }

// WithCallTimeout raises the time that the store has for a claim, a renewal, a release or a lookup.
// d must be from 500 ms, which is the default, to a third of the lease. A completion may take a third
// of the lease, whatever d is.
//
// A store that misses the timeout twice in a row counts as down. So a store that hangs delays a message
// by twice d.
func WithCallTimeout(d time.Duration) Option { return func(g *Guard) { g.callTimeout = d } }

// WithLogger sets the logger. It gets a line when the store fails, when it is back, when
// completions are dropped, and for each message that may have been handled twice.
// The default is slog.Default().
func WithLogger(l *slog.Logger) Option { return func(g *Guard) { g.logger = l } }

// FailClosed makes new messages wait while the store is down. Set it for payments. By default the guard
// goes on with this process's memory alone, so a message that another replica has handled can run again.
//
// With FailClosed, a message must not be acked before the store has recorded it as handled. So Complete,
// and with it [idem.Do], waits for the store even if ctx ends. After a long outage, new messages
// wait for a few more seconds once the store is back.
func FailClosed() Option { return func(g *Guard) { g.failClosed = true } }

func (g *Guard) validate() error {
	switch {
	case g.store == nil, g.name == "", g.logger == nil:
		return fmt.Errorf("%w: NewGuard: the store, the name and the logger must be given", idem.ErrInvalidOption)
	case g.window <= 0:
		return fmt.Errorf("%w: WithWindow(%v): the window must be greater than 0", idem.ErrInvalidOption, g.window)
	case g.lease < time.Second:
		return fmt.Errorf("%w: WithLease(%v): the lease must be at least 1s", idem.ErrInvalidOption, g.lease)
	}
	if most := max(defaultGuardCallTimeout, g.lease/renewalsPerLease); g.callTimeout < defaultGuardCallTimeout || g.callTimeout > most {
		return fmt.Errorf("%w: WithCallTimeout(%v): with a lease of %v, the timeout must be from %v to %v",
			idem.ErrInvalidOption, g.callTimeout, g.lease, defaultGuardCallTimeout, most)
	}
	return nil
}
