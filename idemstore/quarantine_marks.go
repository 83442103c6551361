package idemstore

import (
	"context"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/backoff"
	"github.com/idem-go/idem/internal/semaphore"
)

// A mark is a running claim that is written for markLifetime, and renewed while its handler runs.
// So the time that it has left tells how long ago its process last lived. A message has up to
// fatalMarks marks, with the IDs of markID: number 0 is for a run among other messages, and each
// later one is for a run alone, after the mark before it was left behind.
//
// markLifetime, markID and markFingerprint are a stored format, which replicas of different releases share.
const markLifetime = 24 * time.Hour

var markFingerprint = NewFingerprint(1, []byte("quarantine"))

// IsQuarantineMark reports whether c is a mark of [Quarantine], and so stands for no work. Marks are
// among a store's unfinished claims.
func (c Claim) IsQuarantineMark() bool { return c.Fingerprint == markFingerprint }

// markID returns the zero ID for a message without an id.
func markID(consumer string, id idem.Identity, number int) ID {
	if id.ID == "" {
		return ID{}
	}
	return NewID("quarantine", consumer, id.ID, id.Destination, strconv.Itoa(number))
}

const (
	markCallTimeout = 2 * time.Second
	// maxMarkCalls keeps the calls of many workers in a queue of Quarantine's own, where their timeout
	// hasn't begun. In the queue of a small pool, they would look like an outage.
	maxMarkCalls = 64

	firstReleaseBackoff, maxReleaseBackoff = 100 * time.Millisecond, 5 * time.Second
)

// markStore keeps marks in a Store that may fail.
//
// After a failed call, the call's mark may be in the store and has to be released. Until that has
// succeeded in the background, the store counts as down and isn't called for any message. So an
// outage delays only the messages that meet its start, and no process takes its own mark for a death.
type markStore struct {
	store    Store
	lease    time.Duration
	calls    semaphore.Semaphore // renewals pass it, since they can't wait
	log      func(ctx context.Context, level slog.Level, text string, attrs ...any)
	warnings backoff.Throttle

	mu         sync.Mutex // protects what follows
	unreleased []Claim    // oldest first; retryReleases is scheduled while there are any
	err        error      // of the latest call that has failed
}

// place writes a mark, and renews it for up to maxRun, unless it reports that the mark exists. It
// writes nothing for the zero ID, or if the store is down. The caller may repeat unmark.
func (s *markStore) place(ctx context.Context, id ID, maxRun time.Duration) (unmark func(), exists bool) {
	if id == (ID{}) {
		return func() {}, false
	}
	mark := Claim{ID: id, Token: NewToken(), Fingerprint: markFingerprint}
	var since time.Time
	var won bool
	err := s.call(ctx, mark, func(ctx context.Context) (err error) {
		since = time.Now()
		won, err = s.store.Claim(ctx, mark, markLifetime)
		if err != nil { // it may yet be written, after its release, and count as left behind a lease later
			time.AfterFunc(s.lease, func() { s.remove(ctx, mark) })
		}
		return err
	})
	if err != nil || !won {
		return func() {}, err == nil
	}
	r := &renewal{
		renew: func() (bool, error) { return s.renew(ctx, mark) },
		lost:  func(bool) {}, // the run doesn't depend on its mark
		since: since, interval: s.lease / renewalsPerLease, ttl: markLifetime, limit: maxRun,
	}
	r.start()
	return onceFunc(func() {
		r.stop()
		s.remove(ctx, mark)
	}), false
}

// onceFunc is like [sync.OnceFunc], but later calls wait on a channel. A wait for a mutex that is
// held during a call of the store would stop the clock of testing/synctest.
func onceFunc(f func()) func() {
	var begun atomic.Bool
	done := make(chan struct{})
	return func() {
		if !begun.Swap(true) {
			f()
			close(done)
		}
		<-done
	}
}

func (s *markStore) renew(ctx context.Context, mark Claim) (held bool, err error) {
	err = callDetached(ctx, markCallTimeout, func(ctx context.Context) (err error) {
		held, err = s.store.Renew(ctx, mark, markLifetime)
		return err
	})
	return held, err
}

// leftovers returns the marks of ids, up to the first that doesn't exist. If one of them has been
// renewed within the lease, the error is ErrRunning.
func (s *markStore) leftovers(ctx context.Context, ids []ID) ([]Claim, error) {
	var marks []Claim
	for _, id := range ids {
		var rec Record
		var found bool
		probe := Claim{ID: id, Token: NewToken()} // its release removes nothing, but shows that the store is back
		err := s.call(ctx, probe, func(ctx context.Context) (err error) {
			rec, found, err = s.store.Lookup(ctx, id)
			return err
		})
		switch {
		case err != nil:
			return nil, err
		case !found:
			return marks, nil
		case markLifetime-rec.Left < s.lease:
			return nil, ErrRunning
		}
		marks = append(marks, rec.Claim)
	}
	return marks, nil
}

// remove releases marks, the last one first, so that an interruption leaves no gap in their numbers.
func (s *markStore) remove(ctx context.Context, marks ...Claim) {
	for _, mark := range slices.Backward(marks) {
		sent := false
		err := s.call(ctx, mark, func(ctx context.Context) error {
			sent = true
			return s.store.Release(ctx, mark)
		})
		if !sent {
			s.releaseLater(ctx, mark, err)
		}
	}
}

// call makes a call that concerns mark, unless the store is down. If the call fails, the store is
// down until mark is released.
func (s *markStore) call(ctx context.Context, mark Claim, call storeCall) error {
	s.calls.Acquire(context.Background())
	err := s.outage()
	if err == nil {
		if err = callDetached(ctx, markCallTimeout, call); err != nil {
			s.releaseLater(ctx, mark, err)
		}
	}
	s.calls.Release()
	if err != nil {
		s.warnOfOutage(ctx, err)
	}
	return err
}

func (s *markStore) warnOfOutage(ctx context.Context, err error) {
	if s.warnings.Allow(warnInterval) {
		s.log(ctx, slog.LevelWarn, "the store of Quarantine fails, so messages run without marks", "error", err)
	}
}

// outage returns the error for which the store counts as down, or nil.
func (s *markStore) outage() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.unreleased) == 0 {
		return nil
	}
	return s.err
}

func (s *markStore) releaseLater(ctx context.Context, mark Claim, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unreleased, s.err = append(s.unreleased, mark), err
	if len(s.unreleased) == 1 {
		s.retryReleases(ctx, 1)
	}
}

// retryReleases releases the unreleased marks after a backoff, and again until none is left. It is a
// timer, so that nothing has to be closed.
func (s *markStore) retryReleases(ctx context.Context, attempt int) {
	time.AfterFunc(backoff.Exponential(attempt, firstReleaseBackoff, maxReleaseBackoff), func() {
		if !s.releaseAll(ctx) {
			s.retryReleases(ctx, attempt+1)
		}
	})
}

func (s *markStore) releaseAll(ctx context.Context) (done bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.unreleased) > 0 {
		mark := s.unreleased[0]
		s.mu.Unlock()
		err := callDetached(ctx, markCallTimeout, func(ctx context.Context) error { return s.store.Release(ctx, mark) })
		s.mu.Lock()
		if err != nil {
			s.err = err
			return false
		}
		s.unreleased = s.unreleased[1:]
	}
	return true
}
