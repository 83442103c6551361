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

func requireUsableStore(t *testing.T, url string, server *redis.Client) {
	sh := shell{env: []string{"IDEM_STORE=" + url}}
	claim := begun(t, redisstore.New(server), messageClaim("m"))
	require.Equal(t, []string{claim.ID.Key()}, field(sh.json(t, 0, "claims", "unfinished"), "provider_key"))
	requireFindings(t, sh, "claims warning setting")
}

func TestRedisCluster(t *testing.T) {
	t.Parallel()
	addr := startServer(t, "redis-server", "Ready to accept connections", func(port string) []string {
		return []string{
			"--bind", "127.0.0.1", "--port", port, "--save", "",
			"--cluster-enabled", "yes", "--cluster-port", testkit.FreePort(t), "--cluster-announce-ip", "127.0.0.1",
		}
	})
	node := redis.NewClient(&redis.Options{Addr: addr, ReadTimeout: testkit.Patience})
	defer node.Close()
	require.NoError(t, node.ClusterAddSlotsRange(t.Context(), 0, 16383).Err())
	testkit.Eventually(t, "the cluster is to form", func() bool {
		return strings.Contains(node.ClusterInfo(t.Context()).Val(), "cluster_state:ok")
	})
	requireUsableStore(t, "redis://"+addr+"?cluster=true", node)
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
	requireUsableStore(t, "redis://"+sentinel+"?master_name=shop&sentinel_password=hunter2", master)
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
