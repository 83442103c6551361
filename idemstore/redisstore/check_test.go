package redisstore

import (
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore/internal/storetest"
)

// permissions are those that the README names.
const permissions = "~idem:* +set +get +del +pttl +eval +info"

// connect returns a client of the default user, or of one whose password is its name.
func (s *server) connect(t testing.TB, user string) *redis.Client {
	return newClient(t, &redis.Options{Addr: s.addr(), Username: user, Password: user})
}

// run runs a command whose arguments are separated by spaces.
func (s *server) run(t testing.TB, line string) {
	var command []any
	for word := range strings.FieldsSeq(line) {
		command = append(command, word)
	}
	s.tell(t, command...)
}

// writeRefusals are commands after which a server can only be read, each with the one that undoes it.
func writeRefusals(t *testing.T) map[string][2]string {
	master := startMasterWithoutSync(t)
	return map[string][2]string{
		"full":             {"CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0"},
		"a replica":        {"REPLICAOF 127.0.0.1 " + master.port, "REPLICAOF NO ONE"},
		"too few replicas": {"CONFIG SET min-replicas-to-write 1", "CONFIG SET min-replicas-to-write 0"},
		"no permission":    {"ACL SETUSER default -set", "ACL SETUSER default +set"},
	}
}

func TestCheckFindsAServerThatRefusesWrites(t *testing.T) {
	server := startServer(t)
	store := New(server.connect(t, ""))
	for name, commands := range writeRefusals(t) {
		server.run(t, commands[0])
		require.Error(t, store.Check(storetest.Context(t)), name)
		server.run(t, commands[1])
		require.NoError(t, store.Check(storetest.Context(t)), name)
	}
}

func TestCheckFindsEachMissingPermission(t *testing.T) {
	server := startServer(t)
	server.run(t, "ACL SETUSER billing on >billing "+permissions)
	client := server.connect(t, "billing")
	require.NoError(t, New(client).Check(storetest.Context(t)))
	require.Zero(t, server.connect(t, "").DBSize(t.Context()).Val(), "the trial claim is gone")
	testGuard(t, client)

	for _, missing := range []string{"-@scripting", "resetkeys ~other:*", "-set", "-get", "-del", "-pttl"} {
		server.run(t, "ACL SETUSER billing "+permissions+" "+missing)
		require.ErrorContains(t, New(client).Check(storetest.Context(t)), "SET, GET, DEL, PTTL and EVAL on the keys idem:*", missing)
	}
}

func TestCheckTriesEveryNode(t *testing.T) {
	t.Parallel()
	check := func(t *testing.T, nodes []*server, client redis.UniversalClient) {
		for _, node := range nodes {
			require.NoError(t, New(client).Check(storetest.Context(t)))
			node.run(t, "ACL SETUSER default -eval")
			require.ErrorContains(t, New(client).Check(storetest.Context(t)), "NOPERM")
			node.run(t, "ACL SETUSER default +eval")
		}
	}
	t.Run("cluster", func(t *testing.T) {
		t.Parallel()
		nodes, cluster := startCluster(t)
		check(t, nodes, cluster)
	})
	t.Run("ring", func(t *testing.T) {
		nodes, ring := startRing(t)
		check(t, nodes, ring)
	})
}

func TestCheckFailsOnARingWithoutALiveShard(t *testing.T) {
	ring := redis.NewRing(&redis.RingOptions{})
	defer ring.Close()
	require.ErrorContains(t, New(ring).Check(storetest.Context(t)), "none of the ring's shards is up")
}
