package redisstore

import (
	"context"
	"errors"
	"math"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/internal/storetest"
	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newClient returns a client that has no timeout of its own but Patience, until the test ends.
func newClient(t testing.TB, options *redis.Options) *redis.Client {
	options.ContextTimeoutEnabled = true
	options.DialTimeout, options.ReadTimeout, options.WriteTimeout = testkit.Patience, testkit.Patience, testkit.Patience
	client := redis.NewClient(options)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// connect returns a client of the shared server.
func connect(t testing.TB) *redis.Client {
	options, err := redis.ParseURL(testkit.Redis.URL())
	require.NoError(t, err)
	client := newClient(t, options)
	testkit.Redis.Require(t, client.Ping(t.Context()).Err())
	return client
}

// connectWith returns a client whose options are changed.
func connectWith(t testing.TB, change func(*redis.Options)) *redis.Client {
	options := *connect(t).Options()
	change(&options)
	return newClient(t, &options)
}

func TestStore(t *testing.T) {
	client := connect(t)
	idemtest.TestStore(t, func(*testing.T) idemstore.Store { return New(client) })
}

// An error would make a guard take the store for broken, and trust its memory alone.
func TestAClaimOfAnUnknownFormatIsRunning(t *testing.T) {
	client := connect(t)
	for _, value := range []string{"", "\x80 from the next release", "\x41short", "\x43 no place for a fingerprint"} {
		id := newClaim().ID
		require.NoError(t, client.Set(t.Context(), key(id), value, time.Minute).Err())
		rec, found, err := New(client).Lookup(storetest.Context(t), id)
		require.NoError(t, err, "%q", value)
		require.True(t, found)
		require.False(t, rec.Done)
		require.NotZero(t, rec.Token, "Guard.Wait takes a claim without a token for none")
		require.Positive(t, rec.Left)
	}
}

func TestMemoryOfAClaim(t *testing.T) {
	client := connect(t)
	c := newClaim()
	require.NoError(t, New(client).Complete(storetest.Context(t), c, nil, time.Minute))
	bytes, err := client.MemoryUsage(t.Context(), key(c.ID)).Result()
	require.NoError(t, err)
	require.Less(t, bytes, int64(200-48), "48 bytes more are for the time when it ends")
}

// unanswered is a hook whose pipelines last until their context ends.
type unanswered struct{ pipelines }

func (*unanswered) ProcessPipelineHook(redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, _ []redis.Cmder) error {
		<-ctx.Done()
		return ctx.Err()
	}
}

func TestEachCallEndsAtItsOwnDeadline(t *testing.T) {
	client := connect(t)
	client.AddHook(&unanswered{})
	synctest.Test(t, func(t *testing.T) {
		s, start := New(client), time.Now()
		var calls sync.WaitGroup
		for _, timeout := range slices.Repeat([]time.Duration{100 * time.Millisecond, 10 * time.Second}, 20) {
			calls.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				_, err := s.Claim(ctx, newClaim(), time.Minute)
				assert.ErrorIs(t, err, context.DeadlineExceeded)
				assert.Equal(t, timeout+10*time.Millisecond, time.Since(start))
			})
		}
		calls.Wait()
	})
}

func TestACallThatGetsNoResponseEndsAtItsDeadline(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err := New(connect(t)).do(ctx, "wait", "BLPOP", "idem:nothing", 0)
	require.ErrorIs(t, err, context.DeadlineExceeded)
}

// A caller that hangs up, such as an HTTP client, must not make others fail: a guard that can't
// reach its store lets messages run twice.
func TestACancelledCallDoesNotFailOthers(t *testing.T) {
	s := New(connect(t))
	for range testkit.ByTier(300, 300, 1000) {
		ctx, cancel := context.WithCancel(storetest.Context(t))
		var calls sync.WaitGroup
		calls.Go(func() { _, _, _ = s.Lookup(ctx, newClaim().ID) })
		calls.Go(cancel)
		calls.Go(func() {
			won, err := s.Claim(storetest.Context(t), newClaim(), time.Minute)
			assert.NoError(t, err)
			assert.True(t, won)
		})
		calls.Wait()
	}
}

// A claim that is written after its caller has gone would block the message for a lease.
func TestACancelledCallWaitsForItsReply(t *testing.T) {
	ctx, cancel := context.WithCancel(storetest.Context(t))
	client := connectWith(t, func(o *redis.Options) {
		dial := o.Dialer
		o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			cancel() // while the command waits for a connection
			return dial(ctx, network, addr)
		}
	})
	won, err := New(client).Claim(ctx, newClaim(), time.Minute)
	require.NoError(t, err)
	require.True(t, won)
}

// pipelines is a hook that counts pipelines, and refuses them with err unless it is nil.
type pipelines struct {
	n   atomic.Int64
	err error
}

func (*pipelines) DialHook(next redis.DialHook) redis.DialHook          { return next }
func (*pipelines) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }
func (p *pipelines) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, commands []redis.Cmder) error {
		p.n.Add(1)
		if p.err != nil {
			return p.err
		}
		return next(ctx, commands)
	}
}

func TestCommandsOfOneMomentAreSentTogether(t *testing.T) {
	testkit.Slow(t) // the scheduler decides what one moment is
	client := connect(t)
	sent := &pipelines{}
	client.AddHook(sent)
	s := New(client)
	var callers sync.WaitGroup
	for range 100 {
		callers.Go(func() {
			for range 10 {
				c := newClaim()
				won, err := s.Claim(storetest.Context(t), c, time.Minute)
				assert.NoError(t, err)
				assert.True(t, won)
				assert.NoError(t, s.Release(storetest.Context(t), c))
			}
		})
	}
	callers.Wait()
	require.Less(t, sent.n.Load(), int64(1000), "pipelines for 2000 commands")
}

func newClaim() idemstore.Claim {
	token := idemstore.NewToken()
	return idemstore.Claim{ID: idemstore.NewID("redisstore", string(token[:])), Token: token}
}

func TestWhatIsNotSentIsAnError(t *testing.T) {
	client := connect(t)
	refused := errors.New("the circuit is open")
	client.AddHook(&pipelines{err: refused})
	s, c := New(client), newClaim()
	for method, call := range map[string]func() error{
		"Claim":    func() error { _, err := s.Claim(storetest.Context(t), c, time.Minute); return err },
		"Renew":    func() error { _, err := s.Renew(storetest.Context(t), c, time.Minute); return err },
		"Complete": func() error { return s.Complete(storetest.Context(t), c, nil, time.Minute) },
		"Release":  func() error { return s.Release(storetest.Context(t), c) },
		"Lookup":   func() error { _, _, err := s.Lookup(storetest.Context(t), c.ID); return err },
		"Forget":   func() error { _, err := s.Forget(storetest.Context(t), c.ID); return err },
	} {
		require.ErrorIs(t, call(), refused, method)
	}
}

// A claim that reached Redis after its caller has gone would keep the message for a lease.
func TestAFailedClaimLeavesNothingBehind(t *testing.T) {
	testkit.Slow(t)
	for unreachable := time.Second; unreachable < 1400*time.Millisecond; unreachable += 100 * time.Millisecond {
		t.Run(unreachable.String(), func(t *testing.T) {
			t.Parallel()
			start := time.Now()
			client := connectWith(t, func(o *redis.Options) {
				dial := o.Dialer
				o.DialerRetries = 10 // that takes a second
				o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
					if time.Since(start) < unreachable {
						return nil, errors.New("no route to host")
					}
					return dial(ctx, network, addr)
				}
			})
			guard, err := idemstore.NewGuard(New(client), testkit.Name(), idemstore.FailClosed())
			require.NoError(t, err)
			_, err = idem.Do(t.Context(), guard, idem.ID("order"), func(context.Context) error { return nil })
			require.NoError(t, err)
			require.Less(t, time.Since(start), 10*time.Second)
		})
	}
}

func TestGuardOnRedis(t *testing.T) { testGuard(t, connect(t)) }

func testGuard(t *testing.T, client redis.UniversalClient) {
	idemtest.TestGuard(t, func(t testing.TB) idem.IdempotencyGuard {
		guard, err := idemstore.NewGuard(storetest.Patient(New(client)), "idemtest", idemstore.WithLease(testkit.Patience))
		require.NoError(t, err)
		return guard
	})
}

func TestTheTimeLeftIsAlwaysPositive(t *testing.T) {
	const longest = time.Duration(math.MaxInt64)
	require.Equal(t, longest, timeLeft(millis(longest)))
	require.Positive(t, timeLeft(0))

	client := connect(t)
	s, c := New(client), newClaim()
	defer client.Del(t.Context(), key(c.ID))
	requireCenturies := func(err error) {
		t.Helper()
		require.NoError(t, err)
		rec, _, err := s.Lookup(storetest.Context(t), c.ID)
		require.NoError(t, err)
		require.Greater(t, rec.Left, longest-time.Hour)
	}
	requireCenturies(s.Complete(storetest.Context(t), c, nil, longest))
	requireCenturies(client.Persist(t.Context(), key(c.ID)).Err())
}

type panickingHook struct{ pipelines }

func (*panickingHook) ProcessPipelineHook(redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(context.Context, []redis.Cmder) error { panic("no tracer") }
}

func TestThePanicOfAHookIsAnError(t *testing.T) {
	client := connect(t)
	client.AddHook(&panickingHook{})
	_, err := New(client).Claim(storetest.Context(t), newClaim(), time.Minute)
	require.ErrorContains(t, err, "no tracer")
}
