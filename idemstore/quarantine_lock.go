package idemstore

import (
	"slices"
	"sync"
)

// QuarantineLock lets a suspect run alone among the messages of each [Quarantine] that has the lock;
// see [WithQuarantineLock]. Messages get their turns in the order of their arrival, so that neither
// suspects nor the others starve. The zero value is ready to use.
type QuarantineLock struct {
	mu        sync.Mutex // protects what follows, and the states of the turns
	holders   int
	exclusive bool // the one holder is a suspect
	waiting   []*lockTurn
}

// lockTurn is one request for a QuarantineLock.
type lockTurn struct {
	lock      *QuarantineLock
	exclusive bool
	granted   chan struct{} // closed when the turn has come
	held      bool
}

// request doesn't wait. The caller has to release the turn, whether or not it has come.
func (l *QuarantineLock) request(exclusive bool) *lockTurn {
	t := &lockTurn{lock: l, exclusive: exclusive, granted: make(chan struct{})}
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
	} else if i := slices.Index(l.waiting, t); i >= 0 {
		l.waiting = slices.Delete(l.waiting, i, i+1)
	}
	l.grantLocked()
}

func (l *QuarantineLock) grantLocked() {
	granted := 0
	for _, t := range l.waiting {
		if l.holders > 0 && (l.exclusive || t.exclusive) {
			break
		}
		l.holders++
		l.exclusive, t.held = t.exclusive, true
		close(t.granted)
		granted++
	}
	l.waiting = slices.Delete(l.waiting, 0, granted)
}
