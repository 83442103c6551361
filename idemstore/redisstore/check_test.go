package redisstore

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore/internal/storetest"
	"github.com/idem-go/idem/internal/testkit"
)

// permissions are those that the README names.
const permissions = "~idem:* +set +get +del +pttl +eval +info"

// clusterPermissions are those that it adds for a cluster.
const clusterPermissions = "+cluster|slots +command +asking"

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

func TestPermissionsSufficeWhileASlotMigrates(t *testing.T) {
	t.Parallel()
	nodes, admin := startCluster(t)
	c := newClaim()
	slot := admin.ClusterKeySlot(t.Context(), key(c.ID)).Val()
	owner, err := admin.MasterForKey(t.Context(), key(c.ID))
	require.NoError(t, err)
	from := slices.IndexFunc(nodes, func(node *server) bool { return node.addr() == owner.Options().Addr })
	target := nodes[(from+1)%len(nodes)]
	for _, node := range nodes {
		node.run(t, "ACL SETUSER billing on >billing "+permissions+" "+clusterPermissions)
	}
	target.tell(t, "CLUSTER", "SETSLOT", slot, "IMPORTING", owner.ClusterMyID(t.Context()).Val())
	nodes[from].tell(t, "CLUSTER", "SETSLOT", slot, "MIGRATING", target.connect(t, "").ClusterMyID(t.Context()).Val())

	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{target.addr()}, Username: "billing", Password: "billing", ReadTimeout: testkit.Patience})
	defer client.Close()
	won, err := New(client).Claim(storetest.Context(t), c, time.Minute)
	require.NoError(t, err)
	require.True(t, won)
	require.NoError(t, New(client).Complete(storetest.Context(t), c, nil, time.Minute))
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
