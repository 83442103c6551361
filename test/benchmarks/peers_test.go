// Package benchmarks compares the guard with what one would use instead. docs/benchmarks.md has
// the method and the results.
package benchmarks

import (
	"context"
	"hash/maphash"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill/message/router/middleware"
	"github.com/allegro/bigcache/v3"
	"github.com/coocood/freecache"
	"github.com/hashicorp/golang-lru/v2/expirable"
	"github.com/jellydator/ttlcache/v3"
	"github.com/maypok86/otter/v2"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/backoff"
)

const window = time.Hour // nothing expires during a run

// A deduplicator remembers an id and reports whether it was known. Of concurrent calls with
// a new id, exactly one reports false.
type deduplicator func(id string) (known bool)

var peers = []struct {
	name string
	open func(tb testing.TB, capacity int) deduplicator
}{
	{"idem", newIdem},
	{"bigcache", newBigcache},
	{"freecache", func(tb testing.TB, capacity int) deduplicator { return newFreecache(tb, capacity, nil) }},
	{"freecache-coarse", newCoarseFreecache},
	{"golang-lru", newLRU},
	{"otter", func(tb testing.TB, capacity int) deduplicator { return newOtter(tb, capacity, nil) }},
	{"otter-coarse", newCoarseOtter},
	{"ttlcache", newTTLCache},
	{"watermill", newWatermill},
	{"map", newMap},
	{"sharded-map", newShardedMap},
}

// queue has 30 bytes. The guard gets it with each id, as from an adapter. Each peer is one queue's
// cache, and gets the id alone.
const queue = "SHIPMENTS/label-printer-europe"

func newIdem(tb testing.TB, capacity int) deduplicator {
	guard, err := idem.NewGenerational(idem.WithWindow(window), idem.WithMaxTracked(capacity), idem.WithLogger(slog.New(slog.DiscardHandler)))
	require.NoError(tb, err)
	ctx := context.Background()
	return func(id string) bool {
		claim, state := guard.TryBegin(ctx, idem.IDAt(id, queue))
		if state == idem.Begun {
			guard.Complete(ctx, claim)
		}
		return state != idem.Begun
	}
}

func newBigcache(tb testing.TB, capacity int) deduplicator {
	const entrySize = 19 + idLength // with bigcache's header
	cache, err := bigcache.New(context.Background(), bigcache.Config{
		Shards:             64, // as many as the guard has
		LifeWindow:         window,
		CleanWindow:        time.Second,
		MaxEntriesInWindow: capacity,
		MaxEntrySize:       entrySize,
		HardMaxCacheSize:   capacity*entrySize>>20 + 1,
	})
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, cache.Close()) })
	// Get and Set are two steps. One lock for all ids would undo the sharding.
	var locks [256]struct {
		sync.Mutex
		_ [56]byte // fills the cache line
	}
	return func(id string) bool {
		lock := &locks[id[0]<<4^id[1]]
		lock.Lock()
		defer lock.Unlock()
		if _, err := cache.Get(id); err == nil {
			return true
		}
		if err := cache.Set(id, nil); err != nil {
			tb.Error(err)
		}
		return false
	}
}

// newCoarseFreecache reads a time that a goroutine updates each second.
func newCoarseFreecache(tb testing.TB, capacity int) deduplicator {
	timer := freecache.NewCachedTimer()
	tb.Cleanup(timer.Stop)
	return newFreecache(tb, capacity, timer)
}

func newFreecache(tb testing.TB, capacity int, timer freecache.Timer) deduplicator {
	const entrySize = freecache.ENTRY_HDR_SIZE + idLength + 1
	cache := freecache.NewCacheCustomTimer((capacity+10_000)*entrySize, timer) // its segments fill unevenly
	return func(id string) bool {
		var key [idLength]byte // []byte(id) would allocate
		copy(key[:], id)
		old, err := cache.GetOrSet(key[:], []byte{1}, int(window.Seconds()))
		if err != nil {
			tb.Error(err)
		}
		return old != nil
	}
}

func newLRU(tb testing.TB, capacity int) deduplicator {
	cache := expirable.NewLRU[string, struct{}](capacity, nil, window)
	tb.Cleanup(cache.Purge) // its goroutine can't be stopped

	var mu sync.Mutex // Peek and Add are two steps
	return func(id string) bool {
		mu.Lock()
		defer mu.Unlock()
		if _, known := cache.Peek(id); known {
			return true
		}
		cache.Add(id, struct{}{})
		return false
	}
}

// coarseClock is a clock for otter that a goroutine updates each second.
type coarseClock struct{ now atomic.Int64 }

func (c *coarseClock) NowNano() int64                      { return c.now.Load() }
func (*coarseClock) Tick(d time.Duration) <-chan time.Time { return time.Tick(d) }

func newCoarseOtter(tb testing.TB, capacity int) deduplicator {
	clock, ctx := new(coarseClock), tb.Context()
	clock.now.Store(time.Now().UnixNano())
	go func() {
		for backoff.Sleep(ctx, time.Second) {
			clock.now.Store(time.Now().UnixNano())
		}
	}()
	return newOtter(tb, capacity, clock)
}

func newOtter(tb testing.TB, capacity int, clock otter.Clock) deduplicator {
	cache := otter.Must(&otter.Options[string, struct{}]{
		Clock:            clock,
		MaximumSize:      capacity,
		InitialCapacity:  capacity,
		ExpiryCalculator: otter.ExpiryCreating[string, struct{}](window),
	})
	tb.Cleanup(func() { cache.StopAllGoroutines() })
	return func(id string) bool {
		// The quiet read takes no lock and leaves the eviction policy alone.
		if _, known := cache.GetEntryQuietly(id); known {
			return true
		}
		_, added := cache.SetIfAbsent(id, struct{}{})
		return !added
	}
}

func newTTLCache(_ testing.TB, capacity int) deduplicator {
	cache := ttlcache.New(
		ttlcache.WithTTL[string, struct{}](window),
		ttlcache.WithCapacity[string, struct{}](uint64(capacity)),
		ttlcache.WithDisableTouchOnHit[string, struct{}]())
	return func(id string) bool {
		_, known := cache.GetOrSet(id, struct{}{})
		return known
	}
}

// newWatermill is the default repository of Watermill's Deduplicator, without the hash of the
// payload and the timeout that the middleware adds. It has no bound.
func newWatermill(tb testing.TB, _ int) deduplicator {
	repository, err := middleware.NewMapExpiringKeyRepository(window)
	require.NoError(tb, err)
	ctx := context.Background()
	return func(id string) bool {
		known, err := repository.IsDuplicate(ctx, id)
		if err != nil {
			tb.Error(err)
		}
		return known
	}
}

// newMap is what many services write themselves. When it is full it forgets everything.
func newMap(_ testing.TB, capacity int) deduplicator {
	var mu sync.Mutex
	seen := make(map[string]time.Time)
	return func(id string) bool {
		mu.Lock()
		defer mu.Unlock()
		if at, known := seen[id]; known && time.Since(at) < window {
			return true
		}
		if len(seen) == capacity {
			clear(seen)
		}
		seen[id] = time.Now()
		return false
	}
}

// newShardedMap is the next thing that a service writes. Its shards have room to spare, since they
// fill unevenly.
func newShardedMap(tb testing.TB, capacity int) deduplicator {
	var shards [64]deduplicator
	for i := range shards {
		shards[i] = newMap(tb, capacity/len(shards)+30)
	}
	seed := maphash.MakeSeed()
	return func(id string) bool { return shards[maphash.String(seed, id)%uint64(len(shards))](id) }
}

func TestEveryPeerLetsEachIDThroughOnce(t *testing.T) {
	const ids = 2000
	for _, peer := range peers {
		t.Run(peer.name, func(t *testing.T) {
			known := peer.open(t, 10*ids)
			var passed atomic.Int64
			var callers sync.WaitGroup
			for range 4 {
				callers.Go(func() {
					for n := range ids {
						if !known(uuid(n)) {
							passed.Add(1)
						}
					}
				})
			}
			callers.Wait()
			require.EqualValues(t, ids, passed.Load())
		})
	}
}
