package idemnats

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/internal/testkit"
)

// Without a leader, any replica describes the stream, also one that has missed the dead letters.
func TestDeadLettersWithoutALeaderDoNotLookEmpty(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	var routes []string
	for range 3 {
		routes = append(routes, "nats://127.0.0.1:"+testkit.FreePort(t))
	}
	servers, clients := make(map[string]*exec.Cmd), make(map[string]jetstream.JetStream)
	var js jetstream.JetStream
	for _, route := range routes {
		port := testkit.FreePort(t)
		server := exec.CommandContext(t.Context(), testkit.Program(t, "nats-server"), "-a", "127.0.0.1", "-p", port, "-n", port,
			"-js", "-sd", t.TempDir(), "--cluster_name", "test", "--cluster", route, "--routes", strings.Join(routes, ","))
		require.NoError(t, server.Start())
		t.Cleanup(func() { _ = server.Wait() })
		js = withTimeout(t, connectTo(t, "nats://127.0.0.1:"+port, nats.RetryOnFailedConnect(true)), 2*time.Second)
		servers[port], clients[port] = server, js
	}
	var replicas *jetstream.ClusterInfo
	testkit.Eventually(t, "a stream with a leader", func() bool { // of two replicas, so that the cluster keeps its majority
		stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "DEAD", Subjects: []string{"dead.>"}, Replicas: 2})
		if err == nil {
			replicas = stream.CachedInfo().Cluster
		}
		return replicas != nil && replicas.Leader != "" && len(replicas.Replicas) == 1
	})
	letters := NewDeadLetters(clients[replicas.Replicas[0].Name], "dead")
	redrive := func() error { _, err := letters.Redrive(t.Context(), idemdlq.Filter{}, nil); return err }
	testkit.Eventually(t, "an empty redrive", func() bool { return redrive() == nil })

	require.NoError(t, servers[replicas.Leader].Process.Kill())
	_ = servers[replicas.Leader].Wait()
	testkit.Eventually(t, "an error that names the cause", func() bool {
		err := redrive()
		require.Error(t, err)
		return strings.Contains(err.Error(), "has no leader")
	})
}
