package idset

import (
	"fmt"
	"hash/maphash"
	"math/bits"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	seed = maphash.MakeSeed()
	keys = &Keys{Seed: seed}
)

func key(id, destination string) Key { return keys.Make(id, destination, new(Scratch)) }

func has(set *Set, k Key) bool {
	found, _ := set.Has(k)
	return found
}

// keyWithHash returns a key that collides with all others of the same hash.
func keyWithHash(i int, hash uint64) Key {
	k := key(fmt.Sprint(i), "")
	k.Hash = hash
	return k
}

func TestASetAgreesWithAMap(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 1))
	for _, limit := range []int{1, 2, 7, 100, 2000} {
		set, marked := NewSet(seed, limit), map[int]bool{}
		for range 20*limit + 100 {
			i := rnd.IntN(2 * limit)
			k := key(fmt.Sprint(i), strings.Repeat("d", i%100))
			Prefetch(k, set, set)
			set.PrefetchForAdd(k)
			wantMarked, want := marked[i]
			found, isMarked := set.Has(k)
			require.Equal(t, [2]bool{want, wantMarked}, [2]bool{found, found && isMarked})
			switch {
			case rnd.IntN(limit+10) == 0:
				set.Mark()
				for i := range marked {
					marked[i] = true
				}
			case want:
				require.True(t, set.Remove(k))
				delete(marked, i)
			case set.Full():
				require.Len(t, marked, limit)
				set.Reset(limit * rnd.IntN(2))
				clear(marked)
			default:
				require.False(t, set.Remove(k))
				set.Add(k)
				marked[i] = false
			}
			require.Equal(t, len(marked), set.Len())
		}
	}
}

func TestRemovedKeysCostLittleInASetThatIsNearlyFull(t *testing.T) {
	const limit, rounds = 1000, 10_000
	set, rebuilds := NewSet(seed, limit), 0
	for i := range limit - 1 {
		set.Add(key(fmt.Sprint(i), ""))
	}
	for range rounds {
		if set.added == set.room {
			rebuilds++
		}
		set.Add(key("again", ""))
		require.True(t, set.Remove(key("again", "")))
	}
	require.LessOrEqual(t, rebuilds, rounds/(limit/4))
	require.LessOrEqual(t, set.room, limit+limit/4+1)
	vacated := 0
	for _, tags := range set.tags {
		vacated += bits.OnesCount64(zeros(tags ^ tagVacated*ones))
	}
	require.Equal(t, 1, vacated, "each round takes the same slot, so no search gets longer")
}

func TestASetComparesKeysWithEqualHashes(t *testing.T) {
	for _, hash := range []uint64{0, 1 << 8, 1<<64 - 1} {
		set := NewSet(seed, 1000)
		for i := range minRoom { // a table that grows hashes them anew
			require.False(t, has(set, keyWithHash(i, hash)))
			set.Add(keyWithHash(i, hash))
		}
		require.True(t, set.Remove(keyWithHash(0, hash)))
		for i := range 2 * minRoom {
			require.Equal(t, 0 < i && i < minRoom, has(set, keyWithHash(i, hash)))
		}
	}
}

func TestAGroupOfSlotsThatIsFullGoesOnInTheNext(t *testing.T) {
	const spread = 600 // keys with their own hashes, which make the table grow
	set := NewSet(seed, 1000)
	for i := range spread {
		set.Add(key(fmt.Sprint(i), ""))
	}
	last := uint64(1<<64 - 1) // in the last group, so the next one is the first
	for i := spread; i < set.room; i++ {
		set.Add(keyWithHash(i, last))
	}
	for i := spread; i < set.room; i++ {
		require.True(t, has(set, keyWithHash(i, last)))
	}
	// This id was never added. One that was may be found under any hash, if its tag lies on the way.
	require.False(t, has(set, keyWithHash(set.room, last)))
}

func TestAnIDIsNotTheDigestOfALongOne(t *testing.T) {
	set, long := NewSet(seed, 10), strings.Repeat("x", maxText+1)
	set.Add(key(long, ""))
	require.False(t, has(set, key(key(long, "").text, "")))
	require.True(t, has(set, key(long, "")))
}

func TestKeysOfAllFormsDifferAndKeepTheirHashWhenStored(t *testing.T) {
	seen := map[string]bool{}
	for idLen := range maxText + 2 {
		for destinationLen := range 2 * maxText { // more than get a number
			k := key(strings.Repeat("x", idLen), strings.Repeat("x", destinationLen))
			stored := k.appendTo(nil)
			require.Equal(t, k, storedKey(stored).hashed(seed), "%d and %d bytes", idLen, destinationLen)
			require.False(t, seen[string(stored)], "%d and %d bytes", idLen, destinationLen)
			seen[string(stored)] = true
		}
	}
}

func TestADozenDestinationsTakeNoRoomInAKey(t *testing.T) {
	keys := Keys{Seed: seed}
	for i := range 12 {
		require.Equal(t, "id", keys.Make("id", fmt.Sprint("queue-", i), new(Scratch)).text)
	}
}

func TestBothPartsOfAKeySpreadItOverTheShards(t *testing.T) {
	const shards = 64
	for name, keyOf := range map[string]func(string) Key{
		"id":          func(s string) Key { return key(s, "orders") },
		"destination": func(s string) Key { return key("order", s) },
		"equal parts": func(s string) Key { return key(s, s) },
	} {
		used := map[uint64]bool{}
		for i := range 100 * shards {
			used[keyOf(fmt.Sprint(i)).Hash%shards] = true
		}
		require.Len(t, used, shards, name)
	}
}

func TestResetKeepsMemoryThatIsOfUse(t *testing.T) {
	set := NewSet(seed, 1000)
	fill := func() {
		for i := range 1000 {
			set.Add(key(fmt.Sprint(i), ""))
		}
	}
	fill()
	set.Reset(250)
	require.NotZero(t, cap(set.keys))
	require.Zero(t, set.Len())
	fill()
	set.Reset(249)
	require.Zero(t, cap(set.keys))
	fill()
	require.Equal(t, 1000, set.Len())
}

func TestClaimsAreFoundByKeyAndByToken(t *testing.T) {
	claims := NewClaims(100)
	for i := range 100 {
		require.False(t, claims.Full())
		claims.Add(keyWithHash(i, 7), uint64(i+1))
	}
	require.True(t, claims.Full())
	for i := 0; i < 100; i += 3 {
		require.Nil(t, claims.Remove(claims.FindToken(7, uint64(i+1))))
	}
	require.Equal(t, 66, claims.Len())
	for i := range 100 {
		at := claims.FindToken(7, uint64(i+1))
		require.Equal(t, at, claims.Find(keyWithHash(i, 7)))
		require.Equal(t, i%3 == 0, at < 0)
		if at >= 0 {
			require.Equal(t, keyWithHash(i, 7), claims.Key(at))
		}
	}
	require.Negative(t, claims.FindToken(8, 2))
}

func TestDoneBelongsToItsClaim(t *testing.T) {
	claims := NewClaims(10)
	for i := range 3 {
		claims.Add(keyWithHash(i, 7), uint64(i+1))
	}
	first, last := claims.Done(0), claims.Done(2)
	close(claims.Remove(0))
	<-first
	require.Equal(t, last, claims.Done(claims.FindToken(7, 3)), "moves with the claim")
	claims.Add(keyWithHash(4, 7), 5)
	require.Nil(t, claims.Remove(claims.FindToken(7, 5)), "a new claim has no waiters")
	claims.Reset(0)
	<-last
	require.Zero(t, claims.Len())
}
