package simulation

import (
	"context"
	"math"
	"sync"
	"testing/synctest"
	"time"
)

// world is the clock, the history and the verdict of one seed.
//
// All code of the simulation runs under mu, except while it waits. So each function that idem
// calls takes the lock, and no other has to.
type world struct {
	seed  uint64
	start time.Time

	mu      sync.Mutex
	history history
	broken  promise // the first that was broken; the history ends there
}

// moment is the time since the start of a world.
type moment = time.Duration

// never is the moment of what hasn't happened. Adding a timeout to it doesn't overflow.
const never moment = math.MaxInt64 / 2

func (w *world) now() moment { return time.Since(w.start) }

// past reports whether idem must know of what happened at m. Events of one moment race.
func (w *world) past(m moment) bool { return m < w.now() }

// reached reports whether idem may know of what happened at m.
func (w *world) reached(m moment) bool { return m <= w.now() }

// note adds a line to the history. It is formatted only after a failure, so the text of args must
// not change.
func (w *world) note(format string, args ...any) {
	if w.broken == "" {
		w.history = append(w.history, line{w.now(), format, args})
	}
}

func (w *world) fail(p promise, format string, args ...any) { w.failAt(w.now(), p, format, args...) }

func (w *world) failAt(at moment, p promise, format string, args ...any) {
	if w.broken == "" {
		w.broken = p
		w.history = append(w.history, line{at, "BROKEN: " + format, args})
	}
}

// after calls f in a goroutine of its own, under the lock.
func (w *world) after(d time.Duration, f func()) *time.Timer {
	return time.AfterFunc(d, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		f()
	})
}

// unlocked calls f, which may wait or call idem.
func (w *world) unlocked(f func()) {
	w.mu.Unlock()
	defer w.mu.Lock()
	f()
}

// sleep returns the error of ctx if that ends before d is over.
func (w *world) sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return nil
	}
	w.mu.Unlock()
	defer w.mu.Lock()
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// pause lets d pass, and returns when all other goroutines wait. Only play may call it.
func (w *world) pause(d time.Duration) {
	w.unlocked(func() {
		time.Sleep(d)
		synctest.Wait()
	})
}

// actor is a process. Go can't kill its goroutines, so after its death they run on, unheard and
// without an effect.
type actor struct {
	*world
	name string
	dead bool
}

func (a *actor) String() string { return a.name }

func (a *actor) note(format string, args ...any) {
	if !a.dead {
		a.world.note(format, args...)
	}
}

func (a *actor) fail(p promise, format string, args ...any) {
	if !a.dead {
		a.world.fail(p, format, args...)
	}
}
