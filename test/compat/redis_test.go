package compat

import (
	"encoding/hex"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemstore/redisstore"
	"github.com/idem-go/idem/internal/testkit"
)

func TestRedis(t *testing.T) {
	t.Parallel()
	withFixture(t, "redisstore", recordRedis, checkRedis)
}

func recordRedis(t *testing.T) map[string]string {
	client := startRedis(t)
	writeStore(t, redisstore.New(client))
	return dumpRedis(t, client)
}

// dumpRedis returns all keys and values, in hexadecimal.
func dumpRedis(t *testing.T, client *redis.Client) map[string]string {
	keys, err := client.Keys(t.Context(), "*").Result()
	require.NoError(t, err)
	dump := make(map[string]string)
	for _, key := range keys {
		value, err := client.Get(t.Context(), key).Bytes()
		require.NoError(t, err)
		dump[hex.EncodeToString([]byte(key))] = hex.EncodeToString(value)
	}
	return dump
}

func checkRedis(t *testing.T, dump map[string]string) {
	checkStore(t, redisstore.New(loadRedis(t, dump)), time.Now())
}

func loadRedis(t *testing.T, dump map[string]string) *redis.Client {
	client := startRedis(t)
	for key, value := range dump {
		require.NoError(t, client.Set(t.Context(), string(unhex(t, key)), unhex(t, value), keep).Err())
	}
	return client
}

// startRedis starts an empty server: the fixtures' keys are fixed, so two runs can't share one.
func startRedis(t *testing.T) *redis.Client {
	dir, err := os.MkdirTemp("", "redis") // t.TempDir can be too long for a socket
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	socket := filepath.Join(dir, "sock")
	startServer(t, "redis-server", "--port", "0", "--unixsocket", socket, "--dir", dir, "--save", "")
	client := redis.NewClient(&redis.Options{Network: "unix", Addr: socket, ContextTimeoutEnabled: true, ReadTimeout: testkit.Patience})
	t.Cleanup(func() { _ = client.Close() })
	testkit.Eventually(t, "Redis is to listen", func() bool {
		conn, err := net.Dial("unix", socket)
		return err == nil && conn.Close() == nil
	})
	return client
}

func startServer(t *testing.T, program string, args ...string) {
	server := exec.CommandContext(t.Context(), testkit.Program(t, program), args...)
	require.NoError(t, server.Start())
	t.Cleanup(func() { _ = server.Wait() })
}
