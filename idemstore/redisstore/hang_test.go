//go:build unix

package redisstore

import (
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/idem-go/idem/idemstore/internal/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestANodeThatHangsDoesNotDelayOthers(t *testing.T) {
	t.Parallel()
	nodes, client := startCluster(t)
	require.NoError(t, nodes[0].cmd.Process.Signal(syscall.SIGSTOP))
	s, ctx := New(client), storetest.Context(t)
	var working, hanging sync.WaitGroup
	for range 300 {
		c, callers := newClaim(), &working
		master, err := client.MasterForKey(t.Context(), key(c.ID))
		require.NoError(t, err)
		if master.Options().Addr == nodes[0].addr() {
			callers = &hanging
		}
		callers.Go(func() {
			won, err := s.Claim(ctx, c, time.Minute)
			assert.NoError(t, err)
			assert.True(t, won)
		})
	}
	working.Wait()
	require.NoError(t, nodes[0].cmd.Process.Signal(syscall.SIGCONT))
	hanging.Wait()
}
