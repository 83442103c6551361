package redisstore

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/storetest"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const messages = 20

func newGuard(t *testing.T, client redis.UniversalClient, opts ...idemstore.Option) *idemstore.Guard {
	guard, err := idemstore.NewGuard(storetest.Patient(New(client)), t.Name(), opts...)
	require.NoError(t, err)
	return guard
}

// deliver delivers the messages of a queue concurrently, and returns how many of them ran.
func deliver(t *testing.T, guard *idemstore.Guard, queue string) int {
	ctx := storetest.Context(t)
	var runs atomic.Int64
	var deliveries sync.WaitGroup
	for i := range messages {
		deliveries.Go(func() {
			_, err := idem.Do(ctx, guard, idem.IDAt(strconv.Itoa(i), queue), func(context.Context) error {
				runs.Add(1)
				return nil
			})
			assert.NoError(t, err)
		})
	}
	deliveries.Wait()
	return int(runs.Load())
}

func TestAServerThatRefusesWritesStillStopsDuplicates(t *testing.T) {
	for name, commands := range writeRefusals(t) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := startServer(t)
			client := server.connect(t, "")
			require.Equal(t, messages, deliver(t, newGuard(t, client), "before"))

			server.run(t, commands[0])
			other := newGuard(t, client)
			require.Zero(t, deliver(t, other, "before"))
			require.Equal(t, messages, deliver(t, other, "during"))
			require.True(t, other.StoreDown())

			server.run(t, commands[1])
			require.NoError(t, other.Close(t.Context()))
			require.Zero(t, deliver(t, newGuard(t, client), "during"))
		})
	}
}

func TestALookupDoesNotWaitBehindWrites(t *testing.T) {
	server := startServer(t)
	client := server.connect(t, "")
	client.AddHook(&stalledWrites{until: t.Context().Done()})
	store, ctx := New(client), storetest.Context(t)
	var lookups sync.WaitGroup
	for range messages {
		go func() { _, _ = store.Claim(ctx, newClaim(), time.Minute) }()
		lookups.Go(func() {
			_, _, err := store.Lookup(ctx, newClaim().ID)
			assert.NoError(t, err)
		})
	}
	lookups.Wait()
}

// stalledWrites holds up pipelines with a SET, as the client's retries on a read-only server do.
type stalledWrites struct {
	pipelines
	until <-chan struct{}
}

func (h *stalledWrites) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, commands []redis.Cmder) error {
		for _, command := range commands {
			if command.Name() == "set" {
				<-h.until
			}
		}
		return next(ctx, commands)
	}
}

// sentinelSetup is a master, its replica, and a sentinel that watches them.
type sentinelSetup struct {
	master, replica  *server
	sentinel, client *redis.Client
}

func startSentinel(t *testing.T) sentinelSetup {
	master := startServer(t)
	replica := startServer(t, "--replicaof", "127.0.0.1", master.port)
	direct := replica.connect(t, "")
	testkit.Eventually(t, "the replica is linked", func() bool { return direct.InfoMap(t.Context()).Item("Replication", "master_link_status") == "up" })

	sentinel := &server{port: testkit.FreePort(t), args: []string{"--sentinel"}, config: filepath.Join(t.TempDir(), "sentinel.conf")}
	config := "sentinel monitor claims 127.0.0.1 " + master.port + " 1\n" +
		"sentinel known-replica claims 127.0.0.1 " + replica.port + "\n" +
		"sentinel down-after-milliseconds claims 3000\n" +
		"sentinel failover-timeout claims 10000\n"
	require.NoError(t, os.WriteFile(sentinel.config, []byte(config), 0o600))
	sentinel.start(t)
	t.Cleanup(sentinel.kill)

	client := redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "claims", SentinelAddrs: []string{sentinel.addr()}, ContextTimeoutEnabled: true})
	t.Cleanup(func() { _ = client.Close() })
	return sentinelSetup{master: master, replica: replica, sentinel: sentinel.connect(t, ""), client: client}
}

func TestAGuardFollowsSentinel(t *testing.T) {
	testkit.Slow(t)
	for name, failover := range map[string]func(*testing.T, sentinelSetup){
		"the master is killed": func(_ *testing.T, s sentinelSetup) { s.master.kill() },
		"a planned failover": func(t *testing.T, s sentinelSetup) {
			testkit.Eventually(t, "the failover begins", func() bool { return s.sentinel.Do(t.Context(), "SENTINEL", "FAILOVER", "claims").Err() == nil })
			testkit.Eventually(t, "the client follows", func() bool { return s.client.InfoMap(t.Context()).Item("Server", "tcp_port") == s.replica.port })

			// The limit that the manual names: the old master still takes claims, and they are lost.
			require.Equal(t, messages, deliver(t, newGuard(t, s.master.connect(t, "")), "lost"))
			require.Equal(t, messages, deliver(t, newGuard(t, s.client), "lost"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startSentinel(t)
			require.NoError(t, New(s.client).Check(storetest.Context(t)))
			guard := newGuard(t, s.client, idemstore.FailClosed())
			require.Equal(t, messages, deliver(t, guard, "before"))
			replica := s.replica.connect(t, "")
			s.master.run(t, "SET replicated yes")
			testkit.Eventually(t, "the replica has caught up", func() bool { return replica.Get(t.Context(), "replicated").Err() == nil })

			failover(t, s)

			require.Equal(t, messages, deliver(t, guard, "after"))
			other := newGuard(t, replica, idemstore.FailClosed())
			require.Zero(t, deliver(t, other, "before"))
			require.Zero(t, deliver(t, other, "after"))
		})
	}
}
