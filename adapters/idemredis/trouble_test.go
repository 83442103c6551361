package idemredis

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/adapter/adaptertest"
	"github.com/idem-go/idem/internal/servers"
)

// server is a Redis of the test's own, which keeps its data when it is restarted.
type server struct {
	testing.TB
	port, dir string
	process   *exec.Cmd
}

func newServer(t testing.TB) *server {
	path, err := exec.LookPath("redis-server")
	if err != nil {
		servers.Missing(t, "redis-server", "PATH", "PATH", err)
	}
	s := &server{TB: t, port: servers.FreePort(t), dir: t.TempDir(), process: &exec.Cmd{Path: path}}
	t.Cleanup(func() { s.stop() })
	return s
}

func (s *server) start(args ...string) {
	s.process = exec.Command(s.process.Path, "--bind", "127.0.0.1", "--port", s.port, "--dir", s.dir, "--appendonly", "yes", "--appendfsync", "always")
	s.process.Args = append(s.process.Args, args...)
	require.NoError(s, s.process.Start())
}

func (s *server) stop() {
	if s.process.Process != nil {
		_ = s.process.Process.Kill()
		_ = s.process.Wait()
		s.process.Process = nil
	}
}

// scene returns a stream on the server, once that is up.
func (s *server) scene() *scene {
	// After a timeout the client would repeat its writes. WAIT and fsync come close to its default.
	rdb := redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + s.port, ReadTimeout: patience})
	s.Cleanup(func() { rdb.Close() })
	sc := &scene{TB: s, rdb: rdb}
	sc.soon(func() bool { return rdb.Ping(s.Context()).Err() == nil }, "the server starts")
	return newSceneOn(s, rdb)
}

func TestConsumeSurvivesARestartOfRedis(t *testing.T) {
	server := newServer(t)
	server.start()
	s := server.scene()
	var all runs
	s.consume(newReceiver(t, func(_ context.Context, d *Delivery) error { all.add(d); return nil }), s.source(short))
	s.publish("a")
	s.soon(func() bool { return all.count("a") == 1 }, "a message before the restart")
	server.stop()
	server.start()
	s.soon(func() bool { return s.rdb.Ping(t.Context()).Err() == nil }, "the server starts again")
	s.publish("b")
	s.soon(func() bool { return all.count("b") == 1 && len(s.pending()) == 0 }, "a message after the restart")
	require.Equal(t, 1, all.count("a"))
}

// All connections are cut again and again. Replies get lost, so that entries stay pending
// which nobody has, and others are handled but not acknowledged.
func TestCutConnectionsLoseAndRepeatNothing(t *testing.T) {
	const messages = 300
	server := newServer(t)
	server.start()
	s := server.scene()
	var all runs
	s.consume(newReceiver(t, func(_ context.Context, d *Delivery) error { all.add(d); return nil }), s.source(short))
	for i := range messages {
		s.publish(strconv.Itoa(i))
		if i%20 == 0 {
			s.cut()
		}
	}
	s.soon(func() bool { return all.count(fmt.Sprint(messages-1)) > 0 && len(s.pending()) == 0 }, "all are handled")
	for i := range messages {
		require.Equal(t, 1, all.count(strconv.Itoa(i)), "runs of %d", i)
	}
}

// cut closes all connections but the one that it uses.
func (s *scene) cut() {
	require.NoError(s, s.rdb.Do(s.Context(), "CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes").Err())
}

// A program that is configured wrongly is told so when it starts.
func TestTheFirstErrorIsReturnedAndLaterOnesAreNot(t *testing.T) {
	s := newScene(t)
	src := s.source(short)
	src.group = "shipping"
	_, err := src.next(t.Context())
	require.ErrorContains(t, err, "idemredis: reading "+s.stream+"/shipping: NOGROUP")

	src = s.source(short)
	s.publish("a")
	s.next(src, "a")
	require.NoError(t, s.rdb.XGroupDestroy(t.Context(), s.stream, "billing").Err())
	s.nothing(src, short)
	require.NoError(t, s.rdb.XGroupCreate(t.Context(), s.stream, "billing", "$").Err())
	s.publish("b")
	s.next(src, "b")
}

// newCluster returns a stream on a cluster of two nodes. Its dead letters are on the other node.
func newCluster(t testing.TB) *scene {
	const half = 8192 // of the slots
	s, ctx := &scene{TB: t}, t.Context()
	var nodes []*redis.Client
	for i := range 2 {
		server, bus := newServer(t), servers.FreePort(t)
		server.start("--cluster-enabled", "yes", "--cluster-port", bus, "--appendonly", "no")
		node := redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + server.port})
		t.Cleanup(func() { node.Close() })
		s.soon(func() bool { return node.Ping(ctx).Err() == nil }, "the node starts")
		require.NoError(t, node.ClusterAddSlotsRange(ctx, i*half, (i+1)*half-1).Err())
		for _, other := range nodes {
			require.NoError(t, other.Do(ctx, "CLUSTER", "MEET", "127.0.0.1", server.port, bus).Err())
		}
		nodes = append(nodes, node)
	}
	for _, node := range nodes {
		s.soon(func() bool { return strings.Contains(node.ClusterInfo(ctx).Val(), "cluster_state:ok") }, "the cluster forms")
	}
	rdb := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{nodes[0].Options().Addr}, ReadTimeout: patience})
	t.Cleanup(func() { rdb.Close() })
	for {
		s = newSceneOn(t, rdb)
		if rdb.ClusterKeySlot(ctx, s.stream).Val()/half != rdb.ClusterKeySlot(ctx, s.dead()).Val()/half {
			return s
		}
	}
}

func TestPublishClaimRejectAndRedriveOnACluster(t *testing.T) {
	t.Parallel()
	s, ids := newCluster(t), adaptertest.IDs(50)
	var msgs []idemoutbox.Message
	for _, id := range ids {
		msgs = append(msgs, idemoutbox.Message{ID: id, Topic: s.stream, Headers: map[string]string{"order": id}})
	}
	require.NoError(t, errors.Join(NewPublisher(s.rdb).Publish(t.Context(), msgs)...))
	require.NoError(t, s.next(s.source(long), "0").Requeue(t.Context(), nil))
	var all runs
	var handled adaptertest.List
	s.consume(newReceiver(t, func(_ context.Context, d *Delivery) error {
		if all.add(d) == 1 {
			return errRejected
		}
		handled.Add(d.Header("order"))
		return nil
	}), s.source(long))
	s.soon(func() bool { return len(s.deadLetters()) == len(ids) }, "all are rejected")
	s.redrive(len(ids))
	s.soon(func() bool { return len(handled.Items()) >= len(ids) && len(s.pending()) == 0 }, "all are handled")
	require.ElementsMatch(t, ids, handled.Items())
}

func TestAnAckOutlastsAnOutage(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	s.publish("a")
	proxy, remote := s.byProxy()
	d := s.next(remote.source(long), "a")
	proxy.Refuse()
	acked := make(chan error, 1)
	go func() { acked <- d.Ack(t.Context()) }()
	s.soon(func() bool { return proxy.Connections() > 6 }, "more attempts than the client's own")
	proxy.Restore()
	require.NoError(t, <-acked)
	require.Empty(t, s.pending())
}

func TestASilentServerIsReported(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	s.publish("a")
	proxy, remote := s.byProxy()
	var logs adaptertest.Log
	r := &Receiver{Handle: func(context.Context, *Delivery) error { return errHandler }, Logger: logs.Logger()}
	r.Backoff = func(int) time.Duration { return long } // a retry that finds the message lost cancels the extension
	s.consume(r, remote.source(roomy))
	s.soon(func() bool { return r.Status().BackingOff == 1 }, "the message fails")
	proxy.Freeze()
	s.logged(&logs, "WARN", "extending")
	s.logged(&logs, "WARN", "not consuming")
	require.False(t, r.Status().Consuming)
	proxy.Restore()
	s.soon(func() bool { return r.Status().Consuming }, "it recovers")
}

func TestADeletedGroupIsReportedAtABoundedRate(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	var logs adaptertest.Log
	r := &Receiver{Handle: func(context.Context, *Delivery) error { return nil }, Logger: logs.Logger()}
	s.consume(r, s.source(long))
	s.soon(func() bool { return r.Status().Consuming }, "it starts")
	require.NoError(t, s.rdb.Del(t.Context(), s.stream).Err())
	s.logged(&logs, "WARN")
	first := r.Status().LastErrorAt
	s.soon(func() bool { return r.Status().LastErrorAt.Sub(first) > 200*time.Millisecond }, "more reads fail")
	require.False(t, r.Status().Consuming)
	require.ErrorContains(t, r.Status().LastError, "NOGROUP")
	require.Len(t, logs.Lines("WARN"), 1)
}
