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
	mu        sync.Mutex    // protects the rest
	latest    time.Duration // time of the calls so far
	token     uint64        // of the latest claim
	inFlight  generations[*idset.Claims]
	completed generations[*idset.Set]
	counts    Stats // the counters only
}

func newShard(c *config, seed maphash.Seed, limit int) *shard {
	twoLeases := c.lease + min(c.lease, math.MaxInt64-c.lease)
	return &shard{
		token:     rand.Uint64() >> 1, // it never gets to 0, the token of the zero Claim
		inFlight:  newGenerations(twoLeases, idset.NewClaims(limit), idset.NewClaims(limit)),
		completed: newGenerations(c.window, idset.NewSet(seed, limit), idset.NewSet(seed, limit)),
	}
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
	s.inFlight.expire(s.latest)
	s.completed.expire(s.latest)
	return s.latest
}

// tryBegin returns the token of a new claim with Begun.
func (s *shard) tryBegin(now time.Duration, k *idset.Key) (token uint64, state State) {
	if young := s.completed.young.Has(k); young || s.completed.old.Has(k) {
		s.counts.DuplicatesCompleted++
		if !young {
			s.counts.DuplicatesLate++
		}
		return 0, Completed
	}
	if s.inFlight.young.Find(k) >= 0 || s.inFlight.old.Find(k) >= 0 {
		s.counts.DuplicatesInFlight++
		return 0, InFlight
	}
	s.counts.Begun++
	s.token++
	s.inFlight.forNew(now).Add(k, s.token)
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
	s.counts.Completed++
	s.completed.forNew(now).Add(claims.Key(i))
	return claims.Remove(i)
}

func (s *shard) release(c *Claim) (done chan struct{}) {
	claims, i := s.find(c)
	if i < 0 {
		return nil
	}
	s.counts.Released++
	return claims.Remove(i)
}

// wait returns a channel that is closed when the claim for k ends, and how long that can
// take at most. The channel is nil if k is not in flight.
func (s *shard) wait(now time.Duration, k *idset.Key) (done <-chan struct{}, atMost time.Duration) {
	if i := s.inFlight.young.Find(k); i >= 0 {
		return s.inFlight.young.Done(i), s.inFlight.left(now, s.inFlight.youngStart)
	}
	if i := s.inFlight.old.Find(k); i >= 0 {
		return s.inFlight.old.Done(i), s.inFlight.left(now, s.inFlight.oldStart)
	}
	return nil, 0
}

func (s *shard) forget(k *idset.Key) bool {
	return s.completed.young.Remove(k) || s.completed.old.Remove(k)
}

// addTo adds the shard's part to the guard's Stats.
func (s *shard) addTo(total *Stats, now time.Duration) {
	inFlight := s.inFlight.young.Len() + s.inFlight.old.Len()
	total.Tracked += s.completed.young.Len() + s.completed.old.Len()
	total.InFlight += inFlight
	total.Horizon = min(total.Horizon, s.completed.horizon(now))
	total.Begun += s.counts.Begun
	total.Completed += s.counts.Completed
	total.Released += s.counts.Released
	total.DuplicatesInFlight += s.counts.DuplicatesInFlight
	total.DuplicatesCompleted += s.counts.DuplicatesCompleted
	total.DuplicatesLate += s.counts.DuplicatesLate
	total.EarlyRotations += s.completed.early
	total.LeasesExpired += s.counts.Begun - s.counts.Completed - s.counts.Released - uint64(inFlight)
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
}

type set interface {
	Full() bool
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

// expire forgets the sets whose life is over.
func (g *generations[S]) expire(now time.Duration) {
	if now-g.oldStart < g.life {
		return
	}
	g.old.Reset(g.young.Len())
	g.oldStart = g.youngStart // it is empty, so it can end with the young one
	if now-g.youngStart >= g.life {
		g.young.Reset(0)
		g.youngStart, g.oldStart = now, now
	}
}

// forNew returns the set that takes an id now.
func (g *generations[S]) forNew(now time.Duration) S {
	if now-g.youngStart >= g.half() || g.young.Full() {
		g.rotate(now)
	}
	return g.young
}

// rotate makes the young set the old one, and forgets what the old one held.
func (g *generations[S]) rotate(now time.Duration) {
	if now-g.youngStart < g.half() && g.old.Len() > 0 {
		g.early++
		g.lostUntil = g.youngStart
	}
	g.old.Reset(g.young.Len())
	g.young, g.old = g.old, g.young
	g.youngStart, g.oldStart = now, g.youngStart
}

// left returns how much is left of the life of a set.
func (g *generations[S]) left(now, start time.Duration) time.Duration { return g.life - (now - start) }

// horizon returns how far back all ids are remembered, half a life at most.
func (g *generations[S]) horizon(now time.Duration) time.Duration {
	return min(g.half(), now-g.lostUntil)
}
