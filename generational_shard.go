package idem

import (
	"hash/maphash"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/idem-go/idem/internal/idset"
)

// shard has all that the guard knows of its share of the ids.
type shard struct {
	// A duplicate writes only these, which share a cache line.
	mu     sync.Mutex    // protects the rest
	latest time.Duration // time of the calls so far
	counts counts

	token     uint64 // of the latest claim
	inFlight  generations[*idset.Claims]
	completed generations[*idset.Set]
	due       time.Duration // nothing expires before
	halves    int64         // of a window, since the guard's start
	losses    loss          // that the guard has yet to warn of

	// The ids of watches move from watched to outlived when their completion is dropped.
	watched, outlived *idset.Claims

	_ [16]byte // makes 256 bytes, so that the allocator aligns a shard to a cache line
}

// counts are the counters of [Stats].
type counts struct {
	duplicatesCompleted, duplicatesLate, duplicatesInFlight, begun, completed, released uint64
}

// loss is a set of reasons for which a shard has dropped something before its time.
type loss uint8

const (
	idsEvicted loss = 1 << iota
	claimsEvicted
	claimsExpired
)

func newShard(c *config, seed maphash.Seed, limit int) *shard {
	twoLeases := c.lease + min(c.lease, math.MaxInt64-c.lease)
	s := &shard{
		token:     rand.Uint64() >> 1, // it never gets to 0, the token of the zero Claim
		inFlight:  newGenerations(twoLeases, idset.NewClaims(limit), idset.NewClaims(limit)),
		completed: newGenerations(c.window, idset.NewSet(seed, limit), idset.NewSet(seed, limit)),
		watched:   idset.NewClaims(math.MaxInt32),
		outlived:  idset.NewClaims(math.MaxInt32),
	}
	s.completed.beforeDrop = s.keepWatched
	return s
}

// lock locks the shard, forgets what has expired, and returns the time of the call. If
// a call that read the clock later has locked the shard first, it is the time of that one.
func (s *shard) lock(now time.Duration) time.Duration {
	s.mu.Lock()
	return s.advance(now)
}

// advance is lock for a shard that is locked already.
func (s *shard) advance(now time.Duration) time.Duration {
	s.latest = max(s.latest, now)
	if s.latest >= s.due {
		s.expire(s.latest)
	}
	return s.latest
}

// expire does all that depends on the time alone, and notes when that is next due.
func (s *shard) expire(now time.Duration) {
	if s.inFlight.expire(now) {
		s.losses |= claimsExpired
	}
	s.completed.expire(now)
	half := s.completed.half()
	if halves := int64(now / half); halves > s.halves {
		s.halves = halves
		s.markLate()
	}
	s.due = now + min(s.inFlight.left(now, s.inFlight.oldStart), s.completed.left(now, s.completed.oldStart), half-now%half)
}

// markLate makes each later duplicate of the completed ids count as late. That happens each half
// window, at times that don't depend on the ids. So the chance that it comes between an id and its
// duplicate is their distance in half windows, however quiet the queue is.
func (s *shard) markLate() {
	s.completed.young.Mark()
	s.completed.old.Mark()
}

// tryBegin returns the token of a new claim with Begun.
func (s *shard) tryBegin(now time.Duration, k idset.Key) (token uint64, state State) {
	found, late := s.completed.young.Has(k)
	if !found {
		found, late = s.completed.old.Has(k)
	}
	if found {
		s.counts.duplicatesCompleted++
		if late {
			s.counts.duplicatesLate++
		}
		return 0, Completed
	}
	if s.inFlight.young.Find(k) >= 0 || s.inFlight.old.Find(k) >= 0 {
		s.counts.duplicatesInFlight++
		return 0, InFlight
	}
	s.inFlight.young.PrefetchForAdd(k)
	s.completed.young.PrefetchForAdd(k)
	if s.inFlight.isHalfOver(now) && s.inFlight.rotate(now) {
		s.losses |= claimsExpired
	}
	if s.inFlight.young.Full() && s.inFlight.rotate(now) {
		s.losses |= claimsEvicted
	}
	s.counts.begun++
	s.token++
	s.inFlight.young.Add(k, s.token)
	return s.token, Begun
}

// find returns where a claim is. The index is negative if the claim is settled, its lease
// is over, or another guard gave it.
func (s *shard) find(c *Claim) (claims *idset.Claims, i int) {
	if i := s.inFlight.young.FindToken(c.hash, c.token); i >= 0 {
		return s.inFlight.young, i
	}
	return s.inFlight.old, s.inFlight.old.FindToken(c.hash, c.token)
}

// complete ends a claim and remembers its id. Like release, it returns the channel that
// Wait waits for, which the caller must close; nil if there is none.
func (s *shard) complete(now time.Duration, c *Claim) (done chan struct{}) {
	claims, i := s.find(c)
	if i < 0 {
		return nil
	}
	s.counts.completed++
	s.remember(now, claims.Key(i))
	return claims.Remove(i)
}

func (s *shard) remember(now time.Duration, k idset.Key) {
	if s.completed.isHalfOver(now) {
		s.completed.rotate(now)
	}
	if s.completed.young.Full() {
		s.markLate() // in a flood, ids are old before their time
		if s.completed.rotate(now) {
			s.losses |= idsEvicted
		}
	}
	s.completed.young.Add(k)
}

func (s *shard) release(c *Claim) (done chan struct{}) {
	claims, i := s.find(c)
	if i < 0 {
		return nil
	}
	s.counts.released++
	return claims.Remove(i)
}

// wait returns a channel that is closed when the claim for k ends, and how long that can
// take at most. The channel is nil if k is not in flight.
func (s *shard) wait(now time.Duration, k idset.Key) (done <-chan struct{}, atMost time.Duration) {
	if i := s.inFlight.young.Find(k); i >= 0 {
		return s.inFlight.young.Done(i), s.inFlight.left(now, s.inFlight.youngStart)
	}
	if i := s.inFlight.old.Find(k); i >= 0 {
		return s.inFlight.old.Done(i), s.inFlight.left(now, s.inFlight.oldStart)
	}
	return nil, 0
}

func (s *shard) forget(k idset.Key) bool {
	for i := s.outlived.Find(k); i >= 0; i = s.outlived.Find(k) {
		s.outlived.MoveTo(s.watched, i)
	}
	return s.completed.young.Remove(k) || s.completed.old.Remove(k)
}

// keepWatched notes which watched ids are in a set that is about to be dropped.
func (s *shard) keepWatched(set *idset.Set) {
	for i := s.watched.Len() - 1; i >= 0; i-- {
		if found, _ := set.Has(s.watched.Key(i)); found {
			s.watched.MoveTo(s.outlived, i)
		}
	}
}

func (s *shard) endWatch(w watch) (outlived bool) {
	if i := s.watched.FindToken(w.hash, w.token); i >= 0 {
		s.watched.Remove(i)
		return false
	}
	s.outlived.Remove(s.outlived.FindToken(w.hash, w.token))
	return true
}

// addTo adds the shard's part to the guard's Stats.
func (s *shard) addTo(total *Stats, now time.Duration) {
	inFlight := s.inFlight.young.Len() + s.inFlight.old.Len()
	total.Tracked += s.completed.young.Len() + s.completed.old.Len()
	total.InFlight += inFlight
	total.Horizon = min(total.Horizon, s.completed.horizon(now))
	total.Begun += s.counts.begun
	total.Completed += s.counts.completed
	total.Released += s.counts.released
	total.DuplicatesInFlight += s.counts.duplicatesInFlight
	total.DuplicatesCompleted += s.counts.duplicatesCompleted
	total.DuplicatesLate += s.counts.duplicatesLate
	total.EarlyRotations += s.completed.early
	total.LeasesExpired += s.counts.begun - s.counts.completed - s.counts.released - uint64(inFlight)
}

// generations decides when ids are forgotten. They carry no times. They are in two sets:
// the young one takes new ids, the old one is only searched. When the young one is full,
// or half of its life is over, it becomes the old one, and the ids that were in the old
// one are forgotten. At the end of its life a set is forgotten, whichever it is.
type generations[S set] struct {
	life                 time.Duration // of a set
	young, old           S
	youngStart, oldStart time.Duration // when their lives began
	early                uint64        // how often ids were forgotten because a set was full
	lostUntil            time.Duration // all ids from later on are remembered, or expired
	beforeDrop           func(S)       // may be nil
}

type set interface {
	Len() int
	Reset(expected int)
}

func newGenerations[S set](life time.Duration, young, old S) generations[S] {
	g := generations[S]{life: life, young: young, old: old}
	g.lostUntil = -g.half()
	return g
}

// half returns half a life, rounded up.
func (g *generations[S]) half() time.Duration { return g.life - g.life/2 }

// expire forgets the sets whose life is over, and reports whether they held any id.
func (g *generations[S]) expire(now time.Duration) (dropped bool) {
	if now-g.oldStart < g.life {
		return false
	}
	dropped = g.drop(g.old, g.young.Len())
	g.oldStart = g.youngStart // it is empty, so it can end with the young one
	if now-g.youngStart >= g.life {
		dropped = g.drop(g.young, 0) || dropped
		g.youngStart, g.oldStart = now, now
	}
	return dropped
}

// isHalfOver reports whether the young set is too old for a new id. Then rotate is due.
func (g *generations[S]) isHalfOver(now time.Duration) bool { return now-g.youngStart >= g.half() }

// rotate makes the young set the old one, and reports whether the old one held any id.
func (g *generations[S]) rotate(now time.Duration) (dropped bool) {
	if dropped = g.drop(g.old, g.young.Len()); dropped && !g.isHalfOver(now) {
		g.early++
		g.lostUntil = g.youngStart
	}
	g.young, g.old = g.old, g.young
	g.youngStart, g.oldStart = now, g.youngStart
	return dropped
}

// drop empties a set, and reports whether it held any id.
func (g *generations[S]) drop(set S, expected int) (dropped bool) {
	if dropped = set.Len() > 0; dropped && g.beforeDrop != nil {
		g.beforeDrop(set)
	}
	set.Reset(expected)
	return dropped
}

// left returns how much is left of the life of a set.
func (g *generations[S]) left(now, start time.Duration) time.Duration { return g.life - (now - start) }

// horizon returns how far back all ids are remembered, half a life at most.
func (g *generations[S]) horizon(now time.Duration) time.Duration {
	return min(g.half(), now-g.lostUntil)
}
