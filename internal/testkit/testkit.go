// Package testkit has what the tests of all modules share: tiers, servers, schemas, logs and waiting.
package testkit

import (
	"context"
	"crypto/rand"
	"iter"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// Long skips a test under -short, as in make test. It is for a test that is deterministic, but
// needs more than a second or so.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("long: runs without -short")
	}
}

// Slow skips a test without the build tag slow. It is for a test that kills processes, waits for
// real timeouts or needs luck, in a file whose other tests don't.
func Slow(t testing.TB) {
	t.Helper()
	if !SlowTier {
		t.Skip("slow: runs with -tags slow")
	}
}

// ByTier returns the value for the tier that is running, such as a number of seeds.
func ByTier[T any](short, race, slow T) T {
	switch {
	case SlowTier:
		return slow
	case testing.Short():
		return short
	}
	return race
}

// Rounds is b.Loop for a benchmark whose iterations are long. Under -short it has one round, however
// many -benchtime asks for.
func Rounds(b *testing.B) iter.Seq[int] {
	return func(yield func(int) bool) {
		for round := 0; b.Loop(); round++ {
			if (round == 0 || !testing.Short()) && !yield(round) {
				return
			}
		}
	}
}

// Patience is how long a test waits before it calls something hung. No passing test depends on it.
const Patience = time.Minute

// Eventually waits until holds returns true. It calls holds on the test's goroutine, and also works
// under testing/synctest.
func Eventually(t testing.TB, what string, holds func() bool) {
	t.Helper()
	deadline := time.Now().Add(Patience)
	for pause := time.Millisecond; !holds(); pause = min(2*pause, 20*time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("still waiting after %v: %s", Patience, what)
		}
		time.Sleep(pause)
	}
}

// Receive waits for the channel's next value.
func Receive[T any](t testing.TB, what string, c <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-c:
	case <-time.After(Patience):
		t.Fatalf("still waiting after %v: %s", Patience, what)
	}
	return value
}

// Start calls run in a goroutine. Its context ends with the test's cleanup, or with stop, which returns
// the result of run.
func Start(t testing.TB, run func(context.Context) error) (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan error, 1)
	go func() { result <- run(ctx) }()
	stop = sync.OnceValue(func() error {
		cancel()
		return <-result
	})
	t.Cleanup(func() { _ = stop() })
	return stop
}

// Name returns a new name that is valid for a schema, queue, stream or key.
func Name() string { return "idem_test_" + strings.ToLower(rand.Text()[:16]) }

// List collects strings from any goroutine.
type List struct {
	mu    sync.Mutex
	items []string
}

// Add appends an item, and returns how many there are.
func (l *List) Add(item string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.items = append(l.items, item)
	return len(l.items)
}

// Items returns the items, oldest first.
func (l *List) Items() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.items)
}

// Log records what any goroutine writes to it. Each write is one line, as with slog.
type Log struct{ lines List }

// Logger returns a logger that writes to l as text, from the level Info.
func (l *Log) Logger() *slog.Logger { return l.LoggerAt(slog.LevelInfo) }

// LoggerAt is Logger for another level.
func (l *Log) LoggerAt(level slog.Level) *slog.Logger {
	return slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: level}))
}

func (l *Log) Write(line []byte) (int, error) {
	l.lines.Add(string(line))
	return len(line), nil
}

func (l *Log) String() string { return strings.Join(l.lines.Items(), "") }

// Lines returns the lines that contain all parts.
func (l *Log) Lines(parts ...string) []string {
	lines := l.lines.Items()
	for _, part := range parts {
		lines = slices.DeleteFunc(lines, func(line string) bool { return !strings.Contains(line, part) })
	}
	return lines
}

// Await waits for a line that contains all parts.
func (l *Log) Await(t testing.TB, parts ...string) {
	t.Helper()
	found := false
	defer func() {
		if !found {
			t.Logf("the log has:\n%s", l)
		}
	}()
	Eventually(t, "a log line with "+strings.Join(parts, ", "), func() bool { return len(l.Lines(parts...)) > 0 })
	found = true
}
