package sqlcommon

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"sync"
)

// Enqueues has the places from which one run has called an Enqueuer. Such a call finds the transaction by itself,
// so it doesn't show that the work's other writes do. The zero value is ready for use.
type Enqueues struct {
	mu    sync.Mutex
	calls []uintptr
}

// Add notes from where its caller was called.
func (e *Enqueues) Add() {
	var call [1]uintptr
	runtime.Callers(3, call[:])
	e.mu.Lock()
	defer e.mu.Unlock()
	if !slices.Contains(e.calls, call[0]) {
		e.calls = append(e.calls, call[0])
	}
}

// Lines returns the places as file:line.
func (e *Enqueues) Lines() (lines []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, call := range e.calls {
		frame, _ := runtime.CallersFrames([]uintptr{call}).Next()
		lines = append(lines, fmt.Sprintf("%s:%d", frame.File, frame.Line))
	}
	return lines
}

// WarnOfEnqueues is for committed work that has used its transaction only from those lines. It leaves out the lines
// that are in the store's map warned, and adds the others.
func WarnOfEnqueues(ctx context.Context, logger *slog.Logger, warned *sync.Map, lines []string, store, hint string) {
	const text = ": work has used its transaction only to enqueue; that is fine if it writes nothing else, but any other write was committed alone"
	for _, line := range lines {
		if _, known := warned.LoadOrStore([2]string{text, line}, nil); !known {
			Warn(ctx, logger, store+text, "caller", line, "hint", hint)
		}
	}
}
