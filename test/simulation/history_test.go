package simulation

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
)

// history is what has happened in a world.
type history []line

type line struct {
	at     moment
	format string
	args   []any
}

// String leaves out the middle of a very long history.
func (h history) String() string {
	const head, tail = 200, 800
	if omitted := len(h) - head - tail; omitted > 0 {
		h = slices.Concat(h[:head], history{{h[head].at, "... %d lines ...", []any{omitted}}}, h[head+omitted:])
	}
	var text strings.Builder
	for _, l := range h {
		fmt.Fprintf(&text, "%9.3fs  %s\n", l.at.Seconds(), fmt.Sprintf(l.format, l.args...))
	}
	return text.String()
}

// logger returns a logger whose warnings and errors go into the history.
func (a *actor) logger() *slog.Logger { return slog.New(historyHandler{a}) }

type historyHandler struct{ *actor }

func (h historyHandler) Enabled(_ context.Context, l slog.Level) bool { return l >= slog.LevelWarn }
func (h historyHandler) WithAttrs([]slog.Attr) slog.Handler           { return h }
func (h historyHandler) WithGroup(string) slog.Handler                { return h }

func (h historyHandler) Handle(_ context.Context, r slog.Record) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.note("%v logs %q", h.actor, r.Message)
	return nil
}
