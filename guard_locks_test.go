package idem

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/idset"
)

func TestAShardRotatesWhileAllOthersAreLocked(t *testing.T) {
	now := time.Now()
	g, err := NewGenerational(WithWindow(time.Hour), WithClock(clockFunc(func() time.Time { return now })))
	require.NoError(t, err)
	own := g.find(ID("a"), new(idset.Key))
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
	select {
	case <-done:
		require.Equal(t, 45*time.Minute, own.completed.youngStart)
	case <-time.After(10 * time.Second):
		t.Fatal("a call waits for the lock of another shard")
	}
}

func TestTheClockIsReadUnderNoShardsLock(t *testing.T) {
	own := new(shard) // until the guard is there
	g, err := NewGenerational(WithClock(clockFunc(func() time.Time {
		require.True(t, own.mu.TryLock(), "the shard is locked")
		own.mu.Unlock()
		return time.Time{}
	})))
	require.NoError(t, err)
	own = g.find(ID("a"), new(idset.Key))

	claim, _ := g.TryBegin(t.Context(), ID("a"))
	g.Complete(t.Context(), claim)
	require.NoError(t, g.Wait(t.Context(), ID("a")))
	require.Equal(t, 1, g.Stats().Tracked)
	require.True(t, g.Forget(ID("a")))
}

type clockFunc func() time.Time

func (f clockFunc) Now() time.Time { return f() }
