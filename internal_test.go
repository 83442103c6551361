package idem

import (
	"hash/maphash"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/idset"
	"github.com/idem-go/idem/internal/testkit"
)

// steps is a script for a set of ids that live for 10 and of which 3 fit into a set.
type steps struct {
	t    *testing.T
	keys *idset.Keys
	*shard
	g *generations[*idset.Set]
}

func newSteps(t *testing.T) *steps {
	keys := &idset.Keys{Seed: maphash.MakeSeed()}
	s := newShard(&config{window: 10, lease: 10}, keys.Seed, 3)
	return &steps{t: t, keys: keys, shard: s, g: &s.completed}
}

// at adds ids at a time, after which these and no others must be remembered.
func (s *steps) at(now time.Duration, add, remembered string) {
	s.t.Helper()
	s.advance(now)
	for _, id := range add {
		s.remember(now, s.keys.Make(string(id), "", nil))
	}
	var got string
	for id := 'a'; id <= 'z'; id++ {
		young, _ := s.g.young.Has(s.keys.Make(string(id), "", nil))
		old, _ := s.g.old.Has(s.keys.Make(string(id), "", nil))
		if young || old {
			got += string(id)
		}
	}
	require.Equal(s.t, remembered, got, "at %d", now)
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

func TestAShardRotatesWhileAllOthersAreLocked(t *testing.T) {
	now := time.Now()
	g, err := NewGenerational(WithWindow(time.Hour), WithClock(clockFunc(func() time.Time { return now })))
	require.NoError(t, err)
	own, _ := g.find(ID("a"), nil)
	for i := range g.shards {
		if s := g.shard(uint64(i)); s != own {
			s.mu.Lock()
			defer s.mu.Unlock()
		}
	}

	now = now.Add(45 * time.Minute)
	done := make(chan struct{})
	go func() {
		defer close(done)
		claim, _ := g.TryBegin(t.Context(), ID("a"))
		g.Complete(t.Context(), claim)
	}()
	testkit.Receive(t, "a call that needs no other shard's lock", done)
	require.Equal(t, 45*time.Minute, own.completed.youngStart)
}

func TestTheClockIsReadUnderNoShardsLock(t *testing.T) {
	own := new(shard) // until the guard is there
	g, err := NewGenerational(WithClock(clockFunc(func() time.Time {
		require.True(t, own.mu.TryLock(), "the shard is locked")
		own.mu.Unlock()
		return time.Time{}
	})))
	require.NoError(t, err)
	own, _ = g.find(ID("a"), nil)

	claim, _ := g.TryBegin(t.Context(), ID("a"))
	g.Complete(t.Context(), claim)
	require.NoError(t, g.Wait(t.Context(), ID("a")))
	require.Equal(t, 1, g.Stats().Tracked)
	require.True(t, g.Forget(ID("a")))
}

type clockFunc func() time.Time

func (f clockFunc) Now() time.Time { return f() }

func TestDecisionBeforeARun(t *testing.T) {
	for s, want := range map[situation]action{
		{}:                             actClaim,
		{failed: true}:                 actClaim,
		{stopping: true}:               actRequeueStopped,
		{stopping: true, lost: true}:   actRequeueStopped,
		{failed: true, rejected: true}: actReject,
		{failed: true, rejected: true, overdue: true}: actRejectOverdue,
		{settled: true}:                                    actDrop,
		{lost: true, overdue: true}:                        actDrop,
		{failed: true, outcome: Requeue}:                   actRequeueRequested,
		{failed: true, outcome: Requeue, pinned: true}:     actClaim,
		{overdue: true}:                                    actRequeueHeld,
		{overdue: true, failed: true}:                      actRequeueFailing,
		{overdue: true, failed: true, failedTooLong: true}: actRejectOverdue,
		{failed: true, failedTooLong: true}:                actClaim,
	} {
		assert.Equal(t, want, s.beforeRun(), "%+v", s)
	}
}

func TestDecisionAfterARun(t *testing.T) {
	for s, want := range map[situation]action{
		{}:             actRetry,
		{outcome: Ack}: actAck,
		{outcome: Ack, lost: true, stopping: true}:        actAck,
		{outcome: Ack, settled: true}:                     actDrop,
		{rejected: true, lost: true, inGrace: true}:       actReject,
		{lost: true, inGrace: true}:                       actDrop,
		{outcome: Postpone}:                               actPostpone,
		{outcome: Reject, rejected: true}:                 actReject,
		{outcome: Reject, rejected: true, stopping: true}: actReject,
		{outcome: Reject, rejected: true, lost: true}:     actDrop,
		{outcome: Requeue}:                                actRequeueLater,
		{outcome: Requeue, pinned: true}:                  actRetry,
		{outcome: Ack, duplicate: true}:                   actSkip,
		{rejected: true}:                                  actReject,
		{stopping: true}:                                  actRequeueInterrupted,
	} {
		assert.Equal(t, want, s.afterRun(), "%+v", s)
	}
}
