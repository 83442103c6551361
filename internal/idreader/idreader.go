// Package idreader is the part of the option WithIDFrom that all adapters share.
package idreader

import (
	"context"
	"log/slog"
	"sync/atomic"

	"github.com/idem-go/idem/idemid"
	"github.com/idem-go/idem/internal/logging"
)

// Reader reads the ids of one consumer's messages.
type Reader struct {
	read   idemid.Func
	warned atomic.Bool
}

// New returns a Reader that calls read.
func New(read idemid.Func) *Reader { return &Reader{read: read} }

// ID returns the id of m, or that of fallback if m has none. It warns of the first such message.
// A nil logger is slog.Default().
func (r *Reader) ID(m idemid.Message, fallback func() string, logger *slog.Logger, destination string) (string, error) {
	id, err := r.read(m)
	if err != nil {
		return "", err
	}
	if id != "" {
		return id, nil
	}
	if r.warned.CompareAndSwap(false, true) {
		logging.Log(context.Background(), logger, slog.LevelWarn, "idem: WithIDFrom found no id in a message", "destination", destination,
			"hint", "such messages have the default id, and may run twice if sent twice; idemid.Required makes them fail")
	}
	return fallback(), nil
}
