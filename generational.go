package idem

import (
	"context"
	"fmt"
	"hash/maphash"
	"log/slog"
	"math"
	"math/bits"
	"strings"
	"sync/atomic"
	"time"

	"github.com/idem-go/idem/internal/idset"
	"github.com/idem-go/idem/internal/logging"
	"github.com/idem-go/idem/internal/missingid"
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
	keys   *idset.Keys
	shards []atomic.Pointer[shard] // each is made when it is first needed

	unidentified atomic.Uint64
	missingIDs   missingid.Warnings
	nextWarning  struct{ idsEvicted, claimsEvicted, claimsExpired atomic.Int64 } // on the guard's clock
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
	logging.WarnOfUnit(context.Background(), c.logger, "idem.WithWindow", c.window, logging.LeastWindow)
	logging.WarnOfUnit(context.Background(), c.logger, "idem.WithLease", c.lease, logging.LeastTimeout)
	if c.clock != nil {
		g.clock = &steadyClock{clock: c.clock, last: c.clock.Now()}
	}
	g.start = time.Now()
	g.keys = &idset.Keys{Seed: maphash.MakeSeed()}
	g.shards = make([]atomic.Pointer[shard], shardCount(c.maxTracked))
	return g
}

// shardCount returns how many shards there are, a power of two. The fewer ids each is for, the less
// evenly the hash spreads them. Up to 64 keep callers apart; more only shorten the pause in which
// a large shard grows.
func shardCount(maxTracked int) int {
	n := max(1, min(64, maxTracked/1024), min(256, maxTracked/16384))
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

// find returns the key of an id, and the shard for it.
func (g *Generational) find(id Identity, scratch *idset.Scratch) (*shard, idset.Key) {
	if g.config.identity == IDOnly {
		id.Destination = ""
	}
	k := g.keys.Make(id.ID, id.Destination, scratch)
	return g.shard(k.Hash), k
}

func (g *Generational) shard(hash uint64) *shard {
	slot := &g.shards[hash&uint64(len(g.shards)-1)]
	if s := slot.Load(); s != nil {
		return s
	}
	slot.CompareAndSwap(nil, newShard(&g.config, g.keys.Seed, g.config.maxTracked/2/len(g.shards)))
	return slot.Load()
}

// lockForLookup is s.lock(g.now()), but reads the clock while the memory for k is being
// loaded: these two are the slowest parts of a look-up.
func (g *Generational) lockForLookup(s *shard, k idset.Key) time.Duration {
	if g.clock != nil {
		return s.lock(g.now()) // user code must not run under the lock
	}
	s.mu.Lock()
	idset.Prefetch(k, s.completed.young, s.completed.old)
	return s.advance(time.Since(g.start))
}

// unlock unlocks a shard, and then warns of what it has dropped.
func (g *Generational) unlock(ctx context.Context, s *shard) {
	if s.losses == 0 {
		s.mu.Unlock()
		return
	}
	losses, now, horizon := s.losses, s.latest, s.completed.horizon(s.latest)
	s.losses = 0
	s.mu.Unlock()
	g.warn(ctx, losses, now, horizon)
}

// warn logs each kind of loss once in five minutes at most.
func (g *Generational) warn(ctx context.Context, losses loss, now, horizon time.Duration) {
	isDue := func(kind loss, next *atomic.Int64) bool {
		due := next.Load()
		return losses&kind != 0 && int64(now) >= due && next.CompareAndSwap(due, int64(now+5*time.Minute))
	}
	c := &g.config
	if isDue(idsEvicted, &g.nextWarning.idsEvicted) {
		const headroom = 1.3 // the shards don't fill evenly
		tooFast := max(1, float64(c.window/2)/float64(max(horizon, time.Millisecond)))
		needed := math.Ceil(float64(c.maxTracked)*tooFast*headroom/1000) * 1000
		logging.Log(ctx, g.Logger(), slog.LevelWarn, "idem: the guard is full and forgets ids early",
			"remembers", horizon, "window", c.window, "max_tracked", c.maxTracked,
			"hint", fmt.Sprintf("if this rate lasts, use WithMaxTracked(%.0f) or a shorter window; "+
				"for a burst, such as a backlog, use 2.5 times its size", needed))
	}
	if isDue(claimsEvicted, &g.nextWarning.claimsEvicted) {
		logging.Log(ctx, g.Logger(), slog.LevelWarn, "idem: the guard has too many claims in flight and drops some, so their duplicates can run",
			"max_tracked", c.maxTracked, "hint", "settle each claim, or set WithMaxTracked to 2.5 times the claims in flight")
	}
	if isDue(claimsExpired, &g.nextWarning.claimsExpired) {
		logging.Log(ctx, g.Logger(), slog.LevelWarn, "idem: a claim has outlasted its lease and is dropped, so its duplicates can run",
			"lease", c.lease, "hint", "settle each claim, and set WithLease to more than the slowest handler takes")
	}
}

// warnOfMissingID logs copies of the strings. Otherwise each caller's id would have to be on the heap.
func (g *Generational) warnOfMissingID(ctx context.Context, id Identity) {
	if text := g.missingIDs.Due(ctx, id.ID); text != "" {
		logging.Log(ctx, g.Logger(), slog.LevelWarn, "idem: "+text, "queue", strings.Clone(id.Destination), "id", strings.Clone(id.ID))
	}
}

// TryBegin claims a message, or tells why it can't; see [IdempotencyGuard]. It warns once of an empty id,
// and once of a duplicate whose id stands for a missing value, such as the nil UUID.
func (g *Generational) TryBegin(ctx context.Context, id Identity) (Claim, State) {
	if g.off() {
		return Claim{}, Begun
	}
	if id.ID == "" {
		g.unidentified.Add(1)
		g.warnOfMissingID(ctx, id)
		return Claim{}, Begun
	}
	s, k := g.find(id, new(idset.Scratch))
	now := g.lockForLookup(s, k)
	token, state := s.tryBegin(now, k)
	g.unlock(ctx, s)
	if state != Begun {
		if missingid.IsPlaceholder(id.ID) { // it does no harm until it is taken for a duplicate
			g.warnOfMissingID(ctx, id)
		}
		return Claim{}, state
	}
	return Claim{id: id, token: token, hash: k.Hash}, Begun
}

// Complete records that the message is handled. It has no effect on a claim that the guard has
// dropped with a warning, because its lease was over or too many were in flight.
func (g *Generational) Complete(ctx context.Context, c Claim) {
	if g.off() || c.token == 0 {
		return
	}
	s := g.shard(c.hash)
	now := s.lock(g.now())
	done := s.complete(now, &c)
	g.unlock(ctx, s)
	wake(done)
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
	s, k := g.find(id, new(idset.Scratch))
	now := s.lock(g.now())
	done, atMost := s.wait(now, k)
	g.unlock(ctx, s)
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
	s, k := g.find(id, new(idset.Scratch))
	s.lock(g.now())
	defer g.unlock(context.Background(), s)
	return s.forget(k)
}

// watch stands for a delivery that waits, and has to know whether its id was completed, however long
// that takes. It is no claim, and keeps the id no longer for other callers.
type watch struct{ hash, token uint64 }

func (g *Generational) beginWatch(ctx context.Context, id Identity) watch {
	s, k := g.find(id, new(idset.Scratch))
	s.lock(g.now())
	s.token++
	w := watch{k.Hash, s.token}
	s.watched.Add(k, w.token)
	g.unlock(ctx, s)
	return w
}

// endWatch reports whether the guard has dropped the completed id since the watch began.
func (g *Generational) endWatch(ctx context.Context, w watch) (dropped bool) {
	s := g.shard(w.hash)
	s.lock(g.now())
	dropped = s.endWatch(w)
	g.unlock(ctx, s)
	return dropped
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
	// DuplicatesLate is how many of these came in a later half of the window than their original,
	// or after a flood had filled its set. If it nears DuplicatesCompleted, lengthen the window: most
	// duplicates then come shortly before their id is forgotten, so others probably come too late.
	DuplicatesLate uint64

	Unidentified   uint64 // messages without an id
	EarlyRotations uint64 // how often some ids were forgotten early, because there were too many
	LeasesExpired  uint64 // claims that were dropped: their lease was over, or too many were in flight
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
			g.unlock(context.Background(), s)
		}
	}
	return total
}
