package idem

import (
	"hash/maphash"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/idset"
)

// steps is a script for a set of ids that live for 10 and of which 3 fit into a set.
type steps struct {
	t    *testing.T
	seed maphash.Seed
	g    generations[*idset.Set]
}

func newSteps(t *testing.T) *steps {
	seed := maphash.MakeSeed()
	return &steps{t: t, seed: seed, g: newGenerations(10, idset.NewSet(seed, 3), idset.NewSet(seed, 3))}
}

// at adds ids at a time, after which these and no others must be remembered.
func (s *steps) at(now time.Duration, add, remembered string) {
	s.t.Helper()
	s.g.expire(now)
	for _, id := range add {
		s.g.forNew(now).Add(s.key(id))
	}
	var got string
	for id := 'a'; id <= 'z'; id++ {
		if s.g.young.Has(s.key(id)) || s.g.old.Has(s.key(id)) {
			got += string(id)
		}
	}
	require.Equal(s.t, remembered, got, "at %d", now)
}

func (s *steps) key(id rune) *idset.Key {
	k := new(idset.Key)
	k.Set(s.seed, string(id), "")
	return k
}

func TestASetIsForgottenAtTheEndOfItsLife(t *testing.T) {
	s := newSteps(t)
	s.at(0, "a", "a")
	s.at(4, "b", "ab")
	s.at(5, "c", "abc") // starts the second set
	s.at(9, "", "abc")
	s.at(10, "", "c")
	s.at(14, "", "c")
	s.at(15, "", "")
	s.at(18, "d", "d") // starts a set, since the first one was reset at 15
	s.at(24, "", "d")
	s.at(25, "", "")
}

func TestTheShortestLifeIsNotOverAtOnce(t *testing.T) {
	s := newSteps(t)
	s.g.life = 1
	s.at(0, "abc", "abc")
	s.at(1, "", "")
}

func TestASetThatIsFullBecomesTheOldOne(t *testing.T) {
	s := newSteps(t)
	s.at(0, "abc", "abc")
	s.at(1, "d", "abcd")
	require.Zero(t, s.g.early, "nothing is lost yet")
	require.EqualValues(t, 5, s.g.horizon(1))
	s.at(2, "ef", "abcdef")
	s.at(3, "g", "defg")
	require.EqualValues(t, 1, s.g.early)
	require.EqualValues(t, 2, s.g.horizon(3), "what came since 1 is remembered")
	require.EqualValues(t, 5, s.g.horizon(6))
	s.at(11, "", "g")
	s.at(13, "", "")
}

func TestACallThatWasOvertakenHasTheLaterTime(t *testing.T) {
	s := newShard(&config{window: 10, lease: 10}, maphash.MakeSeed(), 3)
	for _, now := range []time.Duration{7, 5} {
		require.EqualValues(t, 7, s.lock(now))
		s.mu.Unlock()
	}
}
