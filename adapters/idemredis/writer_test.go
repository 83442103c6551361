package idemredis

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/internal/testkit"
)

const (
	ample = 4 * time.Second       // a timeout of WAIT, which the server keeps
	brief = 20 * time.Millisecond // one that is meant to pass
)

// addReplica starts a replica of a server of the test's own.
func (s *scene) addReplica(primary *redis.Client) (replica *scene) {
	require.NoError(s, primary.ConfigSet(s.Context(), "repl-diskless-sync", "no").Err()) // which begins with a delay
	server := newServer(s)
	server.start("--appendonly", "no")
	replica = server.scene()
	host, port, err := net.SplitHostPort(primary.Options().Addr)
	require.NoError(s, err)
	require.NoError(s, replica.rdb.Do(s.Context(), "REPLICAOF", host, port).Err())
	testkit.Eventually(s, "the replica follows", func() bool { return strings.Contains(primary.Info(s.Context(), "replication").Val(), "state=online") })
	return replica
}

// beforeAdd is a client's hook that is called before each pipeline of entries.
type beforeAdd func()

func (beforeAdd) DialHook(next redis.DialHook) redis.DialHook          { return next }
func (beforeAdd) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }

func (call beforeAdd) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		if cmds[0].Name() == "xadd" {
			call()
		}
		return next(ctx, cmds)
	}
}

// In a planned failover the old primary takes writes for a while after its replica is promoted.
func TestWaitConfirmsNothingThatAFailoverLoses(t *testing.T) {
	testkit.Long(t)
	t.Parallel()
	server := newServer(t)
	server.start("--appendonly", "no")
	s := server.scene()
	replica := s.addReplica(s.rdb.(*redis.Client))
	publish := func(id string, timeout time.Duration) error {
		m := idemoutbox.Message{ID: id, Topic: s.stream, Headers: map[string]string{"order": id}}
		return NewPublisher(s.rdb).WithWait(1, timeout).Publish(t.Context(), []idemoutbox.Message{m})[0]
	}
	src := s.source(long)
	WithWait(1, ample)(src)
	require.NoError(t, errors.Join(publish("a", ample), publish("b", ample)))
	require.NoError(t, s.next(src, "a").Reject(t.Context(), errHandler))

	s.rdb.AddHook(beforeAdd(func() { replica.rdb.Do(t.Context(), "REPLICAOF", "NO", "ONE") }))
	err := publish("c", ample)
	require.ErrorContains(t, err, "0 of 1 replicas")
	require.False(t, idemoutbox.IsPermanent(err))
	require.Equal(t, 2, replica.length(s.stream))
	require.Equal(t, 1, replica.length(s.dead()))

	require.ErrorContains(t, publish("c", brief), "0 of 1 replicas")
	require.Equal(t, 3, s.length(s.stream), "a retry without replicas adds no duplicate")

	WithWait(1, brief)(src)
	d := s.next(src, "b")
	require.ErrorContains(t, d.Reject(t.Context(), errHandler), "0 of 1 replicas")
	require.Equal(t, d.Msg().ID, s.pending()[0].ID)
}

// A name in DNS or a load balancer leads to the new primary, but open connections stay with the old one.
func TestWaitLeavesADemotedPrimary(t *testing.T) {
	t.Parallel()
	server := newServer(t)
	server.start("--appendonly", "no")
	s := server.scene()
	replica := s.addReplica(s.rdb.(*redis.Client))
	var target atomic.Pointer[scene]
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, target.Load().rdb.(*redis.Client).Options().Addr)
	}
	type wrapper struct{ *redis.Client }
	for i, rdb := range []redis.UniversalClient{newClient(t, &redis.Options{Dialer: dial}), wrapper{newClient(t, &redis.Options{Dialer: dial})}} {
		publish := func() error {
			return NewPublisher(rdb).WithWait(1, testkit.Patience).Publish(t.Context(), []idemoutbox.Message{{Topic: s.stream}})[0]
		}
		target.Store(replica)
		require.Error(t, publish())
		target.Store(s)
		require.NoError(t, publish())
		require.Equal(t, i+1, replica.length(s.stream))
	}

	require.NoError(t, replica.rdb.ConfigSet(t.Context(), "replica-read-only", "no").Err())
	errs := NewPublisher(replica.rdb).WithWait(1, ample).Publish(t.Context(), []idemoutbox.Message{{Topic: s.stream}})
	require.ErrorContains(t, errs[0], "WAIT", "a replica that takes writes confirms none")
}

func TestWaitAsksTheStreamsOwnNodeOfACluster(t *testing.T) {
	t.Parallel()
	s := newCluster(t)
	s.reject("order", "a")
	letters := NewDeadLetters(s.rdb, s.dead(), s.stream)
	_, err := letters.WithWait(1, brief).Redrive(t.Context(), idemdlq.Filter{}, nil)
	require.ErrorContains(t, err, "0 of 1 replicas")

	primary, err := s.rdb.(*redis.ClusterClient).MasterForKey(t.Context(), s.stream)
	require.NoError(t, err)
	replica := s.addReplica(primary)
	moved, err := letters.WithWait(1, ample).Redrive(t.Context(), idemdlq.Filter{}, nil)
	require.NoError(t, err)
	require.Equal(t, 1, moved)

	errs := NewPublisher(s.rdb).WithWait(1, ample).Publish(t.Context(), []idemoutbox.Message{{Topic: s.stream}, {Topic: s.dead()}, {Topic: s.stream}})
	require.NoError(t, errors.Join(errs[0], errs[2]))
	require.ErrorContains(t, errs[1], "0 of 1 replicas")
	require.Equal(t, 4, replica.length(s.stream))
}

func TestInvalidWaits(t *testing.T) {
	s := newScene(t)
	for replicas, timeout := range map[int]time.Duration{-1: time.Second, 1: time.Microsecond} {
		_, redriveErr := NewDeadLetters(s.rdb, s.dead(), s.stream).WithWait(replicas, timeout).Redrive(t.Context(), idemdlq.Filter{}, nil)
		for _, err := range []error{
			redriveErr,
			Run(t.Context(), s.rdb, s.stream, "billing", &Receiver{}, 1, WithWait(replicas, timeout)),
			NewPublisher(s.rdb).WithWait(replicas, timeout).Publish(t.Context(), []idemoutbox.Message{{Topic: s.stream}})[0],
		} {
			require.ErrorIs(t, err, idem.ErrInvalidOption)
		}
	}
}
