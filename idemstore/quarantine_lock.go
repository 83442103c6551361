package idemstore

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// QuarantineLock lets a suspect run alone among the messages of each [Quarantine] that has the lock;
// see [WithQuarantineLock]. Messages get their turns in the order of their arrival, so that neither
// suspects nor the others starve. The zero value is ready to use.
type QuarantineLock struct {
	mu         sync.Mutex // protects what follows, and the states of the turns
	holders    int
	exclusive  bool // the one holder is a suspect
	waiting    []*lockTurn
	freed      time.Time // when a suspect last gave the lock up
	booked     time.Time // the expected end of the last run that bookNext has granted
	recoveries int       // how often a suspect has finished after a failure
}

// lockTurn is one request for a QuarantineLock.
type lockTurn struct {
	lock      *QuarantineLock
	exclusive bool
	granted   chan struct{} // closed when the turn has come
	held      bool

	began, ended time.Time // of the time in which a suspect has kept other messages waiting
}

// request doesn't wait. The caller has to release the turn, whether or not it has come.
func (l *QuarantineLock) request(exclusive bool) *lockTurn {
	t := &lockTurn{lock: l, exclusive: exclusive, granted: make(chan struct{})}
	if exclusive {
		t.began = time.Now()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiting = append(l.waiting, t)
	l.grantLocked()
	return t
}

// release gives up the lock, or the place in its queue. It may be repeated.
func (t *lockTurn) release() {
	l := t.lock
	l.mu.Lock()
	defer l.mu.Unlock()
	if t.held {
		t.held = false
		l.holders--
		if t.exclusive {
			t.ended = time.Now()
			l.freed = t.ended
		}
	} else if i := slices.Index(l.waiting, t); i >= 0 {
		l.waiting = slices.Delete(l.waiting, i, i+1)
	}
	l.grantLocked()
}

// pausePerRun leaves suspects that keep failing a fifth of the time.
const pausePerRun = 4

// booking is when a suspect that has failed may ask for its next turn.
type booking struct {
	due        time.Time
	recoveries int // of the lock when it was made
}

// bookNext books the next turn for the suspect of this one. Before each such turn,
// other messages have the lock for pausePerRun times as long as this one has taken.
func (t *lockTurn) bookNext() booking {
	l, now := t.lock, time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	took := cmp.Or(t.ended, now).Sub(t.began)
	due := now.Add(max(0, l.booked.Sub(now)) + pausePerRun*took)
	l.booked = due.Add(took)
	return booking{due, l.recoveries}
}

// noteRecovery is called when a suspect has finished after a failure. The fault may be over for the
// others too, whose turns can be hours away, so all bookings are void.
func (l *QuarantineLock) noteRecovery() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.booked = time.Time{}
	l.recoveries++
}

// timeUntil returns how long the suspect with this booking still has to wait.
func (l *QuarantineLock) timeUntil(b booking) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if b.recoveries != l.recoveries {
		return 0
	}
	return time.Until(b.due)
}

func (l *QuarantineLock) grantLocked() {
	granted := 0
	for _, t := range l.waiting {
		if l.holders > 0 && (l.exclusive || t.exclusive) {
			break
		}
		l.holders++
		l.exclusive, t.held = t.exclusive, true
		if t.exclusive && t.began.Before(l.freed) { // until then it was the other suspect's doing
			t.began = l.freed
		}
		close(t.granted)
		granted++
	}
	l.waiting = slices.Delete(l.waiting, 0, granted)
}
