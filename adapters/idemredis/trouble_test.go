package idemredis

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/adapter/adaptertest"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/idem-go/idem/internal/testproxy"
)

// server is a Redis of the test's own, which keeps its data when it is restarted.
type server struct {
	testing.TB
	port, dir string
	process   *exec.Cmd
}

func newServer(t testing.TB) *server {
	path := testkit.Program(t, "redis-server")
	s := &server{TB: t, port: testkit.FreePort(t), dir: t.TempDir(), process: &exec.Cmd{Path: path}}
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
	rdb := newClient(s, &redis.Options{Addr: "127.0.0.1:" + s.port})
	testkit.Eventually(s, "the server starts", func() bool { return rdb.Ping(s.Context()).Err() == nil })
	return newSceneOn(s, rdb)
}

func TestConsumeSurvivesARestartOfRedis(t *testing.T) {
	testkit.Slow(t)
	server := newServer(t)
	server.start()
	s := server.scene()
	var all runs
	s.consume(newReceiver(t, func(_ context.Context, d *Delivery) error { all.add(d); return nil }), s.source(short))
	s.publish("a")
	testkit.Eventually(s, "a message before the restart", func() bool { return all.count("a") == 1 })
	server.stop()
	server.start()
	testkit.Eventually(s, "the server starts again", func() bool { return s.rdb.Ping(t.Context()).Err() == nil })
	s.publish("b")
	testkit.Eventually(s, "a message after the restart", func() bool { return all.count("b") == 1 && len(s.pending()) == 0 })
	require.Equal(t, 1, all.count("a"))
}

// All connections are cut again and again. Replies get lost, so that entries stay pending
// which nobody has, and others are handled but not acknowledged.
func TestCutConnectionsLoseAndRepeatNothing(t *testing.T) {
	testkit.Slow(t)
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
	testkit.Eventually(s, "all are handled", func() bool { return all.count(fmt.Sprint(messages-1)) > 0 && len(s.pending()) == 0 })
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
	src := s.source(long)
	src.group = "shipping"
	_, err := src.next(t.Context())
	require.ErrorContains(t, err, "idemredis: reading "+s.stream+"/shipping: NOGROUP")

	src = s.source(long)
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
	testkit.Long(t)   // a cluster takes seconds to form
	s, ctx := &scene{TB: t}, t.Context()
	var nodes []*redis.Client
	for i := range 2 {
		server, bus := newServer(t), testkit.FreePort(t)
		server.start("--cluster-enabled", "yes", "--cluster-port", bus, "--appendonly", "no")
		node := newClient(t, &redis.Options{Addr: "127.0.0.1:" + server.port})
		testkit.Eventually(s, "the node starts", func() bool { return node.Ping(ctx).Err() == nil })
		require.NoError(t, node.ClusterAddSlotsRange(ctx, i*half, (i+1)*half-1).Err())
		for _, other := range nodes {
			require.NoError(t, other.Do(ctx, "CLUSTER", "MEET", "127.0.0.1", server.port, bus).Err())
		}
		nodes = append(nodes, node)
	}
	for _, node := range nodes {
		testkit.Eventually(s, "the cluster forms", func() bool { return strings.Contains(node.ClusterInfo(ctx).Val(), "cluster_state:ok") })
	}
	rdb := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{nodes[0].Options().Addr}, ReadTimeout: testkit.Patience})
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
	var handled testkit.List
	s.consume(newReceiver(t, func(_ context.Context, d *Delivery) error {
		if all.add(d) == 1 {
			return errRejected
		}
		handled.Add(d.Header("order"))
		return nil
	}), s.source(long))
	testkit.Eventually(s, "all are rejected", func() bool { return len(s.deadLetters()) == len(ids) })
	s.redrive(len(ids))
	testkit.Eventually(s, "all are handled", func() bool { return len(handled.Items()) >= len(ids) && len(s.pending()) == 0 })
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
	testkit.Eventually(s, "more attempts than the client's own", func() bool { return proxy.Connections() > 6 })
	proxy.Restore()
	require.NoError(t, <-acked)
	require.Empty(t, s.pending())
}

func TestAnAckOutlastsTheRefusalsOfAFailover(t *testing.T) {
	t.Parallel()
	for refusal, commands := range map[string]struct{ begin, end []any }{
		"NOREPLICAS": {[]any{"CONFIG", "SET", "min-replicas-to-write", 1}, []any{"CONFIG", "SET", "min-replicas-to-write", 0}},
		"READONLY":   {[]any{"REPLICAOF", "127.0.0.1", testkit.FreePort(t)}, []any{"REPLICAOF", "NO", "ONE"}},
	} {
		t.Run(refusal, func(t *testing.T) {
			server := newServer(t)
			server.start("--appendonly", "no")
			s := server.scene()
			s.publish("a")
			proxy := testproxy.New(t, "127.0.0.1:"+server.port)
			refused := make(chan struct{})
			signal := sync.OnceFunc(func() { close(refused) })
			proxy.SetFilters(func() (requests, responses testproxy.Filter) {
				watch := func(data []byte) ([]byte, bool) {
					if strings.Contains(string(data), refusal) {
						signal()
					}
					return data, false
				}
				return watch, watch
			})
			remote := &scene{t, newClient(t, &redis.Options{Addr: proxy.Addr(), MaxRetries: -1}), s.stream}
			d := s.next(remote.source(long), "a")

			require.NoError(t, s.rdb.Do(t.Context(), commands.begin...).Err())
			acked := make(chan error, 1)
			go func() { acked <- d.Ack(t.Context()); signal() }() // Redis 6.2 lets a script write without replicas
			testkit.Receive(t, "the refusal", refused)
			require.NoError(t, s.rdb.Do(t.Context(), commands.end...).Err())
			require.NoError(t, <-acked)
			require.Empty(t, s.pending())

			s.publish("b")
			d = s.next(s.source(long), "b")
			require.NoError(t, s.rdb.Do(t.Context(), commands.begin...).Err())
			d.keepUntil(time.Now().Add(short))
			go func() { acked <- d.Ack(t.Context()) }()
			_ = testkit.Receive(t, "the retries end when the entry is lost", acked)
		})
	}
}

func TestAnExtensionThatASilentServerMissesIsLogged(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	s := newScene(t)
	s.publish("a")
	proxy, remote := s.byProxy()
	var logs testkit.Log
	r := &Receiver{Handle: func(context.Context, *Delivery) error { return errHandler }, Logger: logs.Logger()}
	r.Backoff = func(int) time.Duration { return long } // a retry that finds the message lost cancels the extension
	s.consume(r, remote.source(roomy))
	testkit.Eventually(s, "the message fails", func() bool { return r.Status().BackingOff == 1 })
	proxy.Freeze()
	logs.Await(t, "WARN", "extending")
	logs.Await(t, "WARN", "not consuming")
	require.False(t, r.Status().Consuming)
	proxy.Restore()
	testkit.Eventually(s, "it recovers", func() bool { return r.Status().Consuming })
}

// withoutReadTimeout returns the same stream behind a proxy, on a client that only a context's deadline limits.
func (s *scene) withoutReadTimeout() (*testproxy.Proxy, *scene) {
	proxy, url := testproxy.ForURL(s, testkit.Redis.URL())
	opts := parseURL(s, url)
	opts.ReadTimeout, opts.ContextTimeoutEnabled = -1, true
	rdb := redis.NewClient(opts)
	s.Cleanup(func() { rdb.Close() })
	return proxy, &scene{s.TB, rdb, s.stream}
}

func TestAFetchLeavesADeadConnectionWithoutAReadTimeout(t *testing.T) {
	testkit.Long(t) // it waits for a real timeout
	t.Parallel()
	s := newScene(t)
	proxy, remote := s.withoutReadTimeout()
	src := remote.source(long)
	s.publish("a")
	require.NoError(t, s.next(src, "a").Ack(t.Context()))

	s.publish("b", "c")
	src.claimAt = time.Time{}
	proxy.FailAt(1, testproxy.SilenceRequest) // the search for idle entries
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	require.NoError(t, newReceiver(t, func(context.Context, *Delivery) error { return nil }).Consume(ctx, 4,
		func(ctx context.Context) (*Delivery, error) {
			_, err := src.next(ctx)
			assert.NoError(t, err)
			return nil, io.EOF
		}))
	require.Len(t, s.pending(), 1, "after a failure, a fetch takes one entry")
}

func TestAnAckLeavesADeadConnectionWithoutAReadTimeout(t *testing.T) {
	testkit.Long(t) // it waits for a real timeout
	t.Parallel()
	s := newScene(t)
	proxy, remote := s.withoutReadTimeout()
	s.publish("a")
	d := s.next(remote.source(long), "a")
	proxy.FailAt(1, testproxy.SilenceRequest)
	acked := make(chan error, 1)
	go func() { acked <- d.Ack(t.Context()) }()
	require.NoError(t, testkit.Receive(t, "the ack", acked))
	require.Empty(t, s.pending())
}

func TestAFetchMayTakeLongerThanACallOnASlowLink(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	s := newScene(t)
	proxy, remote := s.withoutReadTimeout()
	proxy.SetFilters(func() (requests, responses testproxy.Filter) {
		slow := func(data []byte) ([]byte, bool) {
			if strings.Contains(string(data), "amount") {
				time.Sleep(callTimeout + 2*time.Second) // stands for the transfer of large entries
			}
			return data, false
		}
		return func(data []byte) ([]byte, bool) { return data, false }, slow
	})
	src := remote.source(long)
	s.add("order", "a") // without an amount it is quick, and later fetches have a deadline
	require.NoError(t, s.next(src, "a").Ack(t.Context()))

	s.publish("b")
	require.NoError(t, s.next(s.source(long), "b").Requeue(t.Context(), nil))
	src.claimAt = time.Time{} // the entry is claimed, since the client itself limits a blocking read
	s.next(src, "b")
	require.Equal(t, 1, proxy.Connections(), "no fetch has given up")
}

// aroundCall is a hook for single commands.
type aroundCall func(ctx context.Context, cmd redis.Cmder, call redis.ProcessHook) error

func (aroundCall) DialHook(next redis.DialHook) redis.DialHook { return next }

func (aroundCall) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

func (around aroundCall) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error { return around(ctx, cmd, next) }
}

// The hook stands for a large entry, or a crowded pool, without waiting as long.
func TestCallsThatAlwaysNeedLongerResumeAfterAFailure(t *testing.T) {
	s := newScene(t)
	src := s.source(long)
	s.publish("a")
	s.next(src, "a")
	s.publish("b")

	var hadTime []bool
	var deadlines []time.Time
	rdb := connect(t)
	rdb.AddHook(aroundCall(func(ctx context.Context, cmd redis.Cmder, call redis.ProcessHook) error {
		if cmd.Name() != "evalsha" && cmd.Name() != "xreadgroup" {
			return call(ctx, cmd)
		}
		deadline, _ := ctx.Deadline()
		hasTime := time.Until(deadline) > 13*time.Second
		if hadTime, deadlines = append(hadTime, hasTime), append(deadlines, deadline); len(hadTime) == 1 || !hasTime {
			return context.DeadlineExceeded
		}
		return call(ctx, cmd)
	}))
	src.client, src.claimAt = rdb, time.Time{}
	s.next(src, "b")
	require.Equal(t, []bool{true, false, false, false, true, true}, hadTime, "five claims and a read")
	require.Greater(t, deadlines[5], deadlines[4], "the claim's time doesn't count against the read")
}

func TestTheFirstFetchWaitsForAsLongAsTheClientDoes(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	s := newScene(t)
	proxy, remote := s.withoutReadTimeout()
	proxy.Freeze()
	defer time.AfterFunc(maxCall+time.Second, proxy.Restore).Stop()
	s.publish("a")
	s.next(remote.source(long), "a")
}

func TestADeletedGroupIsReportedAtABoundedRate(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	var logs testkit.Log
	r := &Receiver{Handle: func(context.Context, *Delivery) error { return nil }, Logger: logs.Logger()}
	s.consume(r, s.source(long))
	testkit.Eventually(s, "it starts", func() bool { return r.Status().Consuming })
	require.NoError(t, s.rdb.Del(t.Context(), s.stream).Err())
	logs.Await(t, "WARN")
	first := r.Status().LastErrorAt
	testkit.Eventually(s, "more reads fail", func() bool { return r.Status().LastErrorAt.Sub(first) > 200*time.Millisecond })
	require.False(t, r.Status().Consuming)
	require.ErrorContains(t, r.Status().LastError, "NOGROUP")
	require.Len(t, logs.Lines("WARN"), 1)
}

func TestABusyConsumerNoticesThatItsGroupIsGoneAndBack(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	s := newScene(t)
	s.publish("a", "b", "c", "d")
	r := newReceiver(t, func(context.Context, *Delivery) error {
		<-t.Context().Done()
		return nil
	})
	s.consume(r, s.source(long))
	testkit.Eventually(s, "all workers are busy", func() bool { return r.Status().Running == 4 })
	require.NoError(t, s.rdb.XGroupDestroy(t.Context(), s.stream, "billing").Err())
	testkit.Eventually(s, "the missing group shows", func() bool { return !r.Status().Consuming })
	require.ErrorContains(t, r.Status().LastError, "NOGROUP")
	require.NoError(t, s.rdb.XGroupCreate(t.Context(), s.stream, "billing", "$").Err())
	testkit.Eventually(s, "the recovery shows", func() bool { return r.Status().Consuming })
}
