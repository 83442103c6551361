package main

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore/redisstore"
	"github.com/idem-go/idem/internal/testkit"
)

func TestRedisClusterIsListedWholeThroughAnyNode(t *testing.T) {
	t.Parallel()
	var nodes []*redis.Client
	var bus string
	for i := range 2 {
		bus = testkit.FreePort(t)
		node := startRedis(t, "--cluster-enabled", "yes", "--cluster-port", bus, "--cluster-announce-ip", "127.0.0.1")
		require.NoError(t, node.ClusterAddSlotsRange(t.Context(), i*8192, i*8192+8191).Err())
		nodes = append(nodes, node)
	}
	first, second := nodes[0].Options().Addr, nodes[1].Options().Addr
	require.NoError(t, nodes[0].Do(t.Context(), "cluster", "meet", "127.0.0.1", strings.TrimPrefix(second, "127.0.0.1:"), bus).Err())
	for _, node := range nodes {
		testkit.Eventually(t, "the cluster is to form", func() bool {
			return strings.Contains(node.ClusterInfo(t.Context()).Val(), "cluster_state:ok")
		})
	}
	cluster := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{first}, ReadTimeout: testkit.Patience})
	defer cluster.Close()
	for _, id := range messageIDs(30) {
		begun(t, redisstore.New(cluster), messageClaim(id))
	}
	for _, hosts := range []string{first, first + "," + second + "?cluster=true", first + "?addr=" + second} {
		require.Len(t, shell{}.json(t, 0, "claims", "unfinished", "--store", "redis://"+hosts), 30)
	}
	requireFindings(t, shell{env: []string{"IDEM_STORE=redis://" + first}}, "claims warning setting", "claims warning setting")

	for _, node := range []string{first, second} { // which have one of the streams each
		require.NoError(t, cluster.XAdd(t.Context(), &redis.XAddArgs{Stream: "a", Values: []string{"body", "paid"}}).Err())
		require.NoError(t, cluster.XGroupCreateMkStream(t.Context(), "b", node, "0").Err())
		sh := brokerShell("redis://" + node)
		require.Len(t, sh.json(t, 0, "dlq", "list", "a"), 1)
		sh.run(t, 0, "dlq", "redrive", "a", "--to", "b", "--yes")
	}
	require.EqualValues(t, 2, cluster.XLen(t.Context(), "b").Val())

	// Behind a tunnel, the addresses that the cluster announces are out of reach.
	require.NoError(t, nodes[0].ConfigSet(t.Context(), "cluster-announce-port", testkit.FreePort(t)).Err())
	require.Len(t, brokerShell("redis://"+first).json(t, 0, "dlq", "list", "b"), 2)
}

func TestRedisSentinel(t *testing.T) {
	t.Parallel()
	master := startRedis(t)
	_, masterPort, err := net.SplitHostPort(master.Options().Addr)
	require.NoError(t, err)
	config := filepath.Join(t.TempDir(), "sentinel.conf")
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, "requirepass hunter2\nsentinel monitor shop 127.0.0.1 %s 1\n", masterPort), 0o600))
	sentinel := startServer(t, "redis-server", "+monitor master", func(port string) []string {
		return []string{config, "--sentinel", "--bind", "127.0.0.1", "--port", port}
	})
	claim := begun(t, redisstore.New(master), messageClaim("m"))
	for _, url := range []string{sentinel + "?sentinel_password=hunter2", ":hunter2@" + sentinel + "?username=default"} {
		sh := shell{env: []string{"IDEM_STORE=redis://" + url + "&master_name=shop"}}
		require.Equal(t, []string{claim.ID.Key()}, field(sh.json(t, 0, "claims", "unfinished"), "provider_key"))
		requireFindings(t, sh, "claims warning setting")
	}
	for _, args := range [][]string{{"claims", "unfinished", "--store"}, {"dlq", "list", "dead", "--broker"}} {
		require.Contains(t, shell{}.run(t, exitFailed, append(args, "redis://:hunter2@"+sentinel)...).stderr, "needs the parameter master_name")
	}
}

func TestARedisUserWithoutAPasswordIsNotTheDefaultUser(t *testing.T) {
	t.Parallel()
	server := startRedis(t, "--appendonly", "yes")
	require.NoError(t, server.Do(t.Context(), "acl", "setuser", "service", "on", "nopass", "~*", "+@all", "-del").Err())
	doctor := func(code int, user string) output {
		return shell{}.run(t, code, "doctor", "--store", "redis://"+user+"@"+server.Options().Addr)
	}
	require.Contains(t, doctor(exitUnhealthy, "service").stdout, "DEL is refused")
	require.Contains(t, doctor(exitFailed, "typo").stderr, "WRONGPASS")
}
