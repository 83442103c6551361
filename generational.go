package idem

import (
	"context"
	"fmt"
	"hash/maphash"
	"log/slog"
	"math"
	"math/bits"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/idset"
	"github.com/idem-go/idem/internal/logging"
)

// Generational is an [IdempotencyGuard] that keeps its ids in the memory of this
// process. It has no goroutine and needs no Close. A nil *Generational and a zero
// Generational are off: every message begins, and nothing is remembered.
//
// The ids are spread over shards by their hash. Each shard has a lock, and a call
// takes that of one shard. No other code runs under it.
type Generational struct {
	config config
	start  time.Time
	clock  *steadyClock // nil: the standard one
	seed   maphash.Seed
	shards []atomic.Pointer[shard] // each is made when it is first needed

	unidentified     atomic.Uint64
	nextFloodWarning atomic.Int64 // on the guard's clock
}

var _ IdempotencyGuard = (*Generational)(nil)

// NewGenerational returns a new guard. The error for an invalid option wraps
// [ErrInvalidOption].
func NewGenerational(opts ...Option) (*Generational, error) {
	c, err := newConfig(opts)
	if err != nil {
		return nil, err
	}
	return newGenerational(c, ""), nil
}

func newGenerational(c config, queue string) *Generational {
	g := &Generational{config: c}
	if c.mode == Durable {
		g.Logger().Warn("idem: the guard is off, because WithMode(Durable) says that the queue has an inbox on disk; "+
			"it doesn't mean RabbitMQ's durable queues, which need the guard", slog.String("queue", queue))
		return g
	}
	if c.clock != nil {
		g.clock = &steadyClock{clock: c.clock, last: c.clock.Now()}
	}
	g.start = time.Now()
	g.seed = maphash.MakeSeed()
	g.shards = make([]atomic.Pointer[shard], shardCount(c.maxTracked))
	return g
}

// shardCount returns how many shards there are, a power of two. Each is for at least
// 1,024 ids: the fewer there are, the less evenly the hash spreads them.
func shardCount(maxTracked int) int {
	const maxShards, minIDs = 64, 1024
	n := min(maxShards, max(1, maxTracked/minIDs))
	return 1 << (bits.Len(uint(n)) - 1)
}

func (g *Generational) off() bool { return g == nil || g.shards == nil }

// now returns the time since the guard was made.
func (g *Generational) now() time.Duration {
	if g.clock != nil {
		return g.clock.now()
	}
	return time.Since(g.start)
}

// find sets k to the key of an id, and returns the shard for it.
func (g *Generational) find(id Identity, k *idset.Key) *shard {
	if g.config.identity == IDOnly {
		id.Destination = ""
	}
	k.Set(g.seed, id.ID, id.Destination)
	return g.shard(k.Hash)
}

func (g *Generational) shard(hash uint64) *shard {
	slot := &g.shards[hash&uint64(len(g.shards)-1)]
	if s := slot.Load(); s != nil {
		return s
	}
	slot.CompareAndSwap(nil, newShard(&g.config, g.seed, g.config.maxTracked/2/len(g.shards)))
	return slot.Load()
}

// lockForLookup is s.lock(g.now()), but reads the clock while the memory for k is being
// loaded: these two are the slowest parts of a look-up.
func (g *Generational) lockForLookup(s *shard, k *idset.Key) time.Duration {
	if g.clock != nil {
		return s.lock(g.now()) // user code must not run under the lock
	}
	s.mu.Lock()
	s.inFlight.young.Prefetch(k)
	s.completed.young.Prefetch(k)
	s.completed.old.Prefetch(k)
	return s.advance(time.Since(g.start))
}

// TryBegin claims a message, or tells why it can't; see [IdempotencyGuard].
func (g *Generational) TryBegin(_ context.Context, id Identity) (Claim, State) {
	if g.off() {
		return Claim{}, Begun
	}
	if id.ID == "" {
		g.unidentified.Add(1)
		return Claim{}, Begun
	}
	var k idset.Key
	s := g.find(id, &k)
	now := g.lockForLookup(s, &k)
	token, state := s.tryBegin(now, &k)
	s.mu.Unlock()
	if state != Begun {
		return Claim{}, state
	}
	return Claim{id: id, token: token, hash: k.Hash}, Begun
}

// Complete records that the message is handled. It has no effect on a claim whose
// lease is over.
func (g *Generational) Complete(ctx context.Context, c Claim) {
	if g.off() || c.token == 0 {
		return
	}
	s := g.shard(c.hash)
	now := s.lock(g.now())
	early := s.completed.early
	done := s.complete(now, &c)
	forgot, horizon := s.completed.early > early, s.completed.horizon(now)
	s.mu.Unlock()
	wake(done)
	if forgot {
		g.warnOfFlood(ctx, now, horizon)
	}
}

// warnOfFlood logs that a generation was filled within horizon, instead of half a window.
func (g *Generational) warnOfFlood(ctx context.Context, now, horizon time.Duration) {
	const interval, headroom = 5 * time.Minute, 1.3 // the shards don't fill evenly
	due := g.nextFloodWarning.Load()
	if int64(now) < due || !g.nextFloodWarning.CompareAndSwap(due, int64(now+interval)) {
		return
	}
	tooFast := max(1, float64(g.config.window/2)/float64(max(horizon, time.Millisecond)))
	needed := math.Ceil(float64(g.config.maxTracked)*tooFast*headroom/1000) * 1000
	logging.Log(ctx, g.Logger(), slog.LevelWarn, "idem: the guard is full and forgets ids early",
		"remembers", horizon, "window", g.config.window, "max_tracked", g.config.maxTracked,
		"hint", fmt.Sprintf("at this rate, use WithMaxTracked(%.0f) or a shorter window", needed))
}

// Release gives the claim up: the message may run again. It doesn't read the clock, so it
// works even if an injected one panics.
func (g *Generational) Release(_ context.Context, c Claim) {
	if g.off() || c.token == 0 {
		return
	}
	s := g.shard(c.hash)
	s.mu.Lock()
	done := s.release(&c)
	s.mu.Unlock()
	wake(done)
}

// wake makes the calls of Wait for a claim return. There may be many, so the caller
// holds no lock.
func wake(done chan struct{}) {
	if done != nil {
		close(done)
	}
}

// Wait waits until the claim of the message is settled, or its lease is over; see
// [IdempotencyGuard]. With an injected clock it returns after a second at the latest.
func (g *Generational) Wait(ctx context.Context, id Identity) error {
	if g.off() || id.ID == "" {
		return nil
	}
	var k idset.Key
	s := g.find(id, &k)
	now := s.lock(g.now())
	done, atMost := s.wait(now, &k)
	s.mu.Unlock()
	if done == nil {
		return nil
	}
	if g.clock != nil {
		atMost = min(atMost, time.Second) // we can't know when it will show a later time
	}
	timer := time.NewTimer(atMost)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-done:
		return nil
	case <-timer.C:
		return nil
	}
}

// Forget lets a completed message run again, and reports whether there was one. It has
// no effect on a message in flight.
func (g *Generational) Forget(id Identity) bool {
	if g.off() || id.ID == "" {
		return false
	}
	var k idset.Key
	s := g.find(id, &k)
	s.lock(g.now())
	defer s.mu.Unlock()
	return s.forget(&k)
}

// Lease returns for how long a message stays in flight at least; see [WithLease].
func (g *Generational) Lease() time.Duration {
	if g.off() {
		return defaultLease
	}
	return g.config.lease
}

// Logger returns the logger of [WithLogger], or slog.Default().
func (g *Generational) Logger() *slog.Logger {
	if g == nil || g.config.logger == nil {
		return slog.Default()
	}
	return g.config.logger
}

// Stats is what a guard holds and has done. It is flat and comparable.
//
// Begun = Completed + Released + InFlight + LeasesExpired, always.
type Stats struct {
	// Tracked is how many completed ids are remembered now.
	Tracked int
	// InFlight is how many claims are not settled yet.
	InFlight int
	// Horizon is how far back every completed id is remembered now: half the window,
	// or less in a flood of ids. If it is less than the time after which the broker
	// delivers a message again, maxTracked is too small.
	Horizon time.Duration

	// The counters below count from the start of the guard.

	Begun     uint64 // claims given
	Completed uint64 // claims settled by Complete
	Released  uint64 // claims settled by Release

	DuplicatesInFlight  uint64 // answers InFlight of TryBegin
	DuplicatesCompleted uint64 // answers Completed of TryBegin
	// DuplicatesLate is how many of these were in the older of the two sets of ids. As a
	// share of DuplicatesCompleted it is the mean age of the duplicates, in halves of the
	// window: the closer it gets to 1, the more of them come too late to be found.
	DuplicatesLate uint64

	Unidentified   uint64 // messages without an id
	EarlyRotations uint64 // how often some ids were forgotten early, because there were too many
	LeasesExpired  uint64 // claims that were not settled in time
}

// Stats returns what the guard holds now and what it has done.
func (g *Generational) Stats() Stats {
	if g.off() {
		return Stats{}
	}
	now := g.now()
	total := Stats{Horizon: g.config.window - g.config.window/2, Unidentified: g.unidentified.Load()}
	for i := range g.shards {
		if s := g.shards[i].Load(); s != nil {
			s.addTo(&total, s.lock(now))
			s.mu.Unlock()
		}
	}
	return total
}
