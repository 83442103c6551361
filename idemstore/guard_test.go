//go:build go1.25

package idemstore

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var errDown = errors.New("connection refused")

// sharedStore is a memory store that counts calls and can fail.
type sharedStore struct {
	*Memory
	calls atomic.Int32
	down  atomic.Bool
	node  ID          // if set, only calls for this ID fail while it is down, as in a cluster
	lost  atomic.Bool // steps are taken, and their replies get lost

	mu    sync.Mutex
	steps []string
}

func newSharedStore() *sharedStore { return &sharedStore{Memory: NewMemory()} }

func (s *sharedStore) step(name string, err error) error {
	s.calls.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.steps = append(s.steps, name)
	if s.lost.Swap(false) {
		return errDown
	}
	return err
}

func (s *sharedStore) fails(id ID) bool { return s.down.Load() && (s.node == ID{} || s.node == id) }

func (s *sharedStore) Claim(ctx context.Context, c Claim, lease time.Duration) (bool, error) {
	if s.fails(c.ID) {
		return false, s.step("claim", errDown)
	}
	won, err := s.Memory.Claim(ctx, c, lease)
	return won, s.step("claim", err)
}

func (s *sharedStore) Renew(ctx context.Context, c Claim, lease time.Duration) (bool, error) {
	if s.fails(c.ID) {
		return false, s.step("renew", errDown)
	}
	held, err := s.Memory.Renew(ctx, c, lease)
	return held, s.step("renew", err)
}

func (s *sharedStore) Complete(ctx context.Context, c Claim, result []byte, keep time.Duration) error {
	if s.fails(c.ID) {
		return s.step("complete", errDown)
	}
	return s.step("complete", s.Memory.Complete(ctx, c, result, keep))
}

func (s *sharedStore) Release(ctx context.Context, c Claim) error {
	if s.fails(c.ID) {
		return s.step("release", errDown)
	}
	return s.step("release", s.Memory.Release(ctx, c))
}

func (s *sharedStore) Lookup(ctx context.Context, id ID) (Record, bool, error) {
	if s.fails(id) {
		return Record{}, false, s.step("lookup", errDown)
	}
	rec, found, err := s.Memory.Lookup(ctx, id)
	return rec, found, s.step("lookup", err)
}

func newTestGuard(t testing.TB, s Store, opts ...Option) *Guard {
	g, err := NewGuard(s, "billing", append([]Option{WithLogger(slog.New(slog.DiscardHandler))}, opts...)...)
	require.NoError(t, err)
	return g
}

var order = idem.IDAt("order-1", "orders")

func TestGuardRoundTrips(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		here, there := newTestGuard(t, s), newTestGuard(t, s)
		calls := func(what string, want int32, do func()) {
			s.calls.Store(0)
			do()
			require.Equal(t, want, s.calls.Load(), what)
		}
		calls("a new message", 2, func() {
			c, state := here.TryBegin(t.Context(), order)
			require.Equal(t, idem.Begun, state)
			here.Complete(t.Context(), c)
		})
		completed := func(g *Guard) func() {
			return func() {
				_, state := g.TryBegin(t.Context(), order)
				require.Equal(t, idem.Completed, state)
			}
		}
		calls("a copy that this process knows", 0, completed(here))
		calls("a copy that another process knows", 2, completed(there))
		calls("the same copy again", 0, completed(there))
		calls("a message without an id", 0, func() {
			_, state := here.TryBegin(t.Context(), idem.ID(""))
			require.Equal(t, idem.Begun, state)
		})
	})
}

func TestACopyThatWaitedForThisProcessNeedsNoCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		g := newTestGuard(t, s)
		c, _ := g.TryBegin(t.Context(), order)
		time.AfterFunc(time.Second, func() { g.Complete(t.Context(), c) })
		ran, err := idem.Do(t.Context(), g, order, func(context.Context) error { return nil })
		require.NoError(t, err)
		require.False(t, ran)
		synctest.Wait()
		require.EqualValues(t, 2, s.calls.Load(), "the claim and the completion")
	})
}

func TestAMessageRunsInOneProcessAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		here, there := newTestGuard(t, s), newTestGuard(t, s)
		c, _ := here.TryBegin(t.Context(), order)
		time.Sleep(30 * time.Minute) // the claim is renewed
		_, state := there.TryBegin(t.Context(), order)
		require.Equal(t, idem.InFlight, state)

		released := make(chan struct{})
		go func() {
			defer close(released)
			assert.NoError(t, there.Wait(t.Context(), order))
		}()
		synctest.Wait()
		here.Release(t.Context(), c)
		start := time.Now()
		<-released
		require.LessOrEqual(t, time.Since(start), 250*time.Millisecond)
		c, state = there.TryBegin(t.Context(), order)
		require.Equal(t, idem.Begun, state)
		there.Complete(t.Context(), c)
	})
}

func TestAShortHandlerSendsNoRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		g := newTestGuard(t, s)
		c, _ := g.TryBegin(t.Context(), order)
		time.Sleep(5*time.Second - 1)
		g.Complete(t.Context(), c)
		time.Sleep(time.Hour)
		synctest.Wait()
		require.EqualValues(t, 2, s.calls.Load(), "the claim and the completion")
	})
}

func TestTheMessagesOfADeadProcessRunElsewhereAfterALease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		dead, here := newTestGuard(t, s), newTestGuard(t, s)
		c, _ := dead.TryBegin(t.Context(), order)
		dead.stopRenewal(c) // no renewal comes any more
		start := time.Now()
		for state := idem.InFlight; state == idem.InFlight; {
			require.NoError(t, here.Wait(t.Context(), order))
			c, state = here.TryBegin(t.Context(), order)
		}
		require.InDelta(t, 15, time.Since(start).Seconds(), 0.5)
		here.Complete(t.Context(), c)
	})
}

func TestRenewalsEndWithTheLeaseOfTheMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		g, there := newTestGuard(t, s), newTestGuard(t, s)
		_, _ = g.TryBegin(t.Context(), order) // leaked
		time.Sleep(g.Lease() + 20*time.Second)
		c, state := there.TryBegin(t.Context(), order)
		require.Equal(t, idem.Begun, state)
		there.Complete(t.Context(), c)
	})
}

func TestALostReplyDoesNotLockTheMessageOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		s.lost.Store(true)
		g := newTestGuard(t, s)
		c, state := g.TryBegin(t.Context(), order)
		require.Equal(t, idem.Begun, state)
		require.Equal(t, []string{"claim", "claim", "lookup"}, s.steps, "the second call finds the claim of the first")
		g.Complete(t.Context(), c)
	})
}

func TestARefusedClaimIsNotBegunBecauseTheLookUpFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		here, there := newTestGuard(t, s), newTestGuard(t, &blindStore{s})
		c, _ := here.TryBegin(t.Context(), order)
		_, state := there.TryBegin(t.Context(), order)
		require.Equal(t, idem.InFlight, state)
		here.Complete(t.Context(), c)
	})
}

// blindStore fails to look claims up.
type blindStore struct{ *sharedStore }

func (blindStore) Lookup(context.Context, ID) (Record, bool, error) { return Record{}, false, errDown }

func TestWhileTheStoreIsDownTheMemoryDecides(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		var log testkit.Log
		g := newTestGuard(t, s, WithLogger(log.Logger()))
		s.down.Store(true)
		for range 1000 {
			for _, want := range []idem.State{idem.Begun, idem.Completed} {
				c, state := g.TryBegin(t.Context(), order)
				require.Equal(t, want, state)
				g.Complete(t.Context(), c)
			}
			g.local.Forget(order)
		}
		require.Less(t, s.calls.Load(), int32(10), "the breaker is open")
		require.Error(t, closeWithin(t, g, time.Second))

		s.down.Store(false)
		require.NoError(t, closeWithin(t, g, time.Minute))
		_, state := newTestGuard(t, s).TryBegin(t.Context(), order)
		require.Equal(t, idem.Completed, state, "the completions have reached the store")
		require.Len(t, log.Lines("the store fails"), 1)
		require.Len(t, log.Lines("the store is back"), 1)
	})
}

func closeWithin(t *testing.T, g *Guard, d time.Duration) error {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	return g.Close(ctx)
}

func TestStoreDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		g := newTestGuard(t, s)
		s.lost.Store(true)
		_, _ = g.TryBegin(t.Context(), idem.ID("a"))
		require.False(t, g.StoreDown(), "the repeated call succeeded")
		s.down.Store(true)
		b, _ := g.TryBegin(t.Context(), idem.ID("b"))
		defer g.Release(t.Context(), b)
		require.True(t, g.StoreDown())
		calls := s.calls.Load()
		c, _ := g.TryBegin(t.Context(), idem.ID("c"))
		defer g.Release(t.Context(), c)
		require.Equal(t, calls, s.calls.Load(), "the store isn't asked for half a second")
		s.down.Store(false)
		time.Sleep(probeEvery)
		synctest.Wait() // a renewal may take the probe of this instant
		_, _ = g.TryBegin(t.Context(), idem.ID("d"))
		require.False(t, g.StoreDown())
	})
}

// fullStore refuses to write, and can be read.
type fullStore struct{ *sharedStore }

func (s fullStore) Lookup(ctx context.Context, id ID) (Record, bool, error) {
	rec, found, err := s.Memory.Lookup(ctx, id)
	return rec, found, s.step("lookup", err)
}

func TestAStoreThatCanOnlyBeReadIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := fullStore{newSharedStore()}
		var log testkit.Log
		g := newTestGuard(t, s, FailClosed(), WithLogger(log.Logger()))
		c, _ := g.TryBegin(t.Context(), idem.ID("before"))
		g.Complete(t.Context(), c)
		s.down.Store(true)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := idem.Do(ctx, g, order, func(context.Context) error { return nil })
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.True(t, g.StoreDown())
		require.Len(t, log.Lines("the store fails"), 1)
		require.NotContains(t, log.String(), "the store is back")
		require.Less(t, s.calls.Load(), int32(800), "calls in a minute")
	})
}

// crowdedStore counts how many messages are looked up at once.
type crowdedStore struct {
	*Memory
	now, most atomic.Int32
}

func (s *crowdedStore) Lookup(ctx context.Context, id ID) (Record, bool, error) {
	s.most.Store(max(s.most.Load(), s.now.Add(1)))
	defer s.now.Add(-1)
	time.Sleep(100 * time.Millisecond)
	return s.Memory.Lookup(ctx, id)
}

// Otherwise they would keep all connections, and new messages would find the store down.
func TestMessagesThatWaitLeaveRoomForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &crowdedStore{Memory: NewMemory()}
		here, there := newTestGuard(t, s), newTestGuard(t, s)
		var waits sync.WaitGroup
		for i := range 100 {
			id := idem.ID(strconv.Itoa(i))
			c, _ := here.TryBegin(t.Context(), id)
			waits.Go(func() { assert.NoError(t, there.Wait(t.Context(), id)) })
			time.AfterFunc(time.Second, func() { here.Complete(t.Context(), c) })
		}
		waits.Wait()
		require.EqualValues(t, 16, s.most.Load())
	})
}

// A message that another process handles doesn't start here because the store fails.
func TestWaitOutlastsAShortFailureOfTheStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		here, there := newTestGuard(t, s), newTestGuard(t, s)
		c, _ := here.TryBegin(t.Context(), order)
		_, state := there.TryBegin(t.Context(), order)
		require.Equal(t, idem.InFlight, state)
		s.down.Store(true)
		time.AfterFunc(10*time.Second, func() { s.down.Store(false) })
		time.AfterFunc(time.Minute, func() { here.Complete(context.Background(), c) })
		start := time.Now()
		require.NoError(t, there.Wait(t.Context(), order))
		require.GreaterOrEqual(t, time.Since(start), time.Minute)

		c, _ = here.TryBegin(t.Context(), idem.ID("b"))
		defer func() { here.Release(t.Context(), c) }()
		s.down.Store(true)
		start = time.Now()
		require.NoError(t, there.Wait(t.Context(), idem.ID("b")))
		require.InDelta(t, 15, time.Since(start).Seconds(), 1, "after a lease it may be free")
	})
}

func TestFailClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		g := newTestGuard(t, s, FailClosed())
		c, _ := g.TryBegin(t.Context(), order)
		s.down.Store(true)
		time.AfterFunc(10*time.Second, func() { s.down.Store(false) })

		_, state := g.TryBegin(t.Context(), idem.ID("new"))
		require.Equal(t, idem.InFlight, state, "new messages wait")
		start := time.Now()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		g.Complete(ctx, c)
		require.GreaterOrEqual(t, time.Since(start), 10*time.Second, "Complete returns when the store has it")
		_, err := idem.Do(t.Context(), g, idem.ID("new"), func(context.Context) error { return nil })
		require.NoError(t, err)
		require.Less(t, time.Since(start), 14*time.Second, "new messages begin soon")
	})
}

func TestCloseTellsOfCompletionsThatTheStoreDoesNotHave(t *testing.T) {
	for name, opts := range map[string][]Option{"open": nil, "closed": {FailClosed()}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSharedStore()
				g := newTestGuard(t, s, opts...)
				c, _ := g.TryBegin(t.Context(), order)
				s.down.Store(true)
				go g.Complete(t.Context(), c)
				synctest.Wait()
				require.ErrorContains(t, closeWithin(t, g, 10*time.Second), "1 claims are not settled")
				s.down.Store(false)
				require.NoError(t, closeWithin(t, g, 10*time.Second))
				_, state := newTestGuard(t, s).TryBegin(t.Context(), order)
				require.Equal(t, idem.Completed, state)
			})
		})
	}
}

// hungStore answers no renewal.
type hungStore struct{ *Memory }

func (s hungStore) Renew(ctx context.Context, _ Claim, _ time.Duration) (bool, error) {
	<-ctx.Done()
	return false, ctx.Err()
}

func TestCloseWaitsForACompletionBehindARenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := hungStore{NewMemory()}
		g := newTestGuard(t, s)
		c, _ := g.TryBegin(t.Context(), order)
		time.Sleep(5*time.Second + time.Millisecond) // the first renewal is under way
		go g.Complete(t.Context(), c)
		synctest.Wait()
		require.NoError(t, g.Close(t.Context()))
		rec, _, _ := s.Lookup(t.Context(), g.id(order))
		require.True(t, rec.Done)
	})
}

// beginTwice begins a message in a process that hangs for longer than the lease, and then in another one.
func beginTwice(t *testing.T, s *sharedStore, hangs, other *Guard) (late, c idem.Claim) {
	late, _ = hangs.TryBegin(t.Context(), order)
	_, err := s.Memory.Forget(t.Context(), hangs.id(order)) // the lease ends
	require.NoError(t, err)
	c, state := other.TryBegin(t.Context(), order)
	require.Equal(t, idem.Begun, state)
	return late, c
}

func TestAMessageThatRanTwiceIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		var log testkit.Log
		hangs, other := newTestGuard(t, s, WithLogger(log.Logger())), newTestGuard(t, s)
		late, c := beginTwice(t, s, hangs, other)
		other.Complete(t.Context(), c)
		require.Empty(t, log.String())
		done, _, _ := s.Memory.Lookup(t.Context(), hangs.id(order))
		hangs.Complete(t.Context(), late)
		after, _, _ := s.Memory.Lookup(t.Context(), hangs.id(order))
		require.Equal(t, done.Token, after.Token, "the completion is still there")
		require.Contains(t, log.String(), "handled twice")
		require.Contains(t, log.String(), "queue=orders id=order-1")
	})
}

// During an outage claims end. The copies that wait for them must not run before the completions
// are stored.
func TestAfterAnOutageCompletionsComeFirst(t *testing.T) {
	for name, open := range map[string]func(*sharedStore) Store{
		"of the store":                func(s *sharedStore) Store { return s },
		"of a store that can be read": func(s *sharedStore) Store { return fullStore{s} },
		"of one node": func(s *sharedStore) Store {
			s.node = (&Guard{name: "billing"}).id(order)
			return s
		},
	} {
		for outage := 16 * time.Second; outage < 17*time.Second; outage += 100 * time.Millisecond {
			synctest.Test(t, func(t *testing.T) {
				s := newSharedStore()
				here, there := newTestGuard(t, open(s), FailClosed()), newTestGuard(t, open(s), FailClosed())
				c, _ := here.TryBegin(t.Context(), order)
				s.down.Store(true)
				time.AfterFunc(outage, func() { s.down.Store(false) })
				time.AfterFunc(300*time.Millisecond, func() { here.Complete(context.Background(), c) })
				go func() { // other messages go on, if they can
					for ; s.down.Load(); time.Sleep(100 * time.Millisecond) {
						there.Release(t.Context(), first(there.TryBegin(t.Context(), idem.ID("other"))))
					}
				}()
				ran, err := idem.Do(t.Context(), there, order, func(context.Context) error { return nil })
				require.NoError(t, err)
				require.False(t, ran, "an outage %s of %v", name, outage)
				time.Sleep(time.Second) // the other messages end
			})
		}
	}
}

// Whenever the handlers return and the copies come, the completions are stored first, although
// their process connects a second later than the other.
func TestAfterAnOutageNothingRunsTwice(t *testing.T) {
	for range testkit.ByTier(20, 10, 100) {
		synctest.Test(t, func(t *testing.T) {
			late := newSharedStore()
			s := &sharedStore{Memory: late.Memory}
			here, there := newTestGuard(t, late, FailClosed()), newTestGuard(t, s, FailClosed())
			var all sync.WaitGroup
			for i := range 32 {
				id := idem.ID(strconv.Itoa(i))
				c, _ := here.TryBegin(t.Context(), id)
				all.Go(func() {
					time.Sleep(rand.N(20 * time.Second)) // the handler
					here.Complete(t.Context(), c)
				})
				all.Go(func() {
					time.Sleep(rand.N(17 * time.Second)) // until the copy comes
					ran, err := idem.Do(t.Context(), there, id, func(context.Context) error { return nil })
					assert.NoError(t, err)
					assert.False(t, ran)
				})
			}
			late.down.Store(true)
			s.down.Store(true)
			time.Sleep(16*time.Second + rand.N(time.Second)) // longer than the lease
			s.down.Store(false)
			time.AfterFunc(time.Second, func() { late.down.Store(false) })
			start := time.Now()
			_, err := idem.Do(t.Context(), there, idem.ID("new"), func(context.Context) error { return nil })
			require.NoError(t, err)
			require.Less(t, time.Since(start), 4*time.Second, "new messages begin soon")
			all.Wait()
		})
	}
}

// No claim ends in so short a time.
func TestAfterAShortOutageNewMessagesBeginAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		g := newTestGuard(t, s, FailClosed())
		c, _ := g.TryBegin(t.Context(), order)
		g.Complete(t.Context(), c)
		s.down.Store(true)
		time.AfterFunc(time.Second, func() { s.down.Store(false) })
		start := time.Now()
		_, err := idem.Do(t.Context(), g, idem.ID("new"), func(context.Context) error { return nil })
		require.NoError(t, err)
		require.Less(t, time.Since(start), 2*time.Second)
	})
}

func TestANewCopyDoesNotOvertakeTheCompletionsAfterAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		here, there := newTestGuard(t, s, FailClosed()), newTestGuard(t, s, FailClosed())
		c, _ := here.TryBegin(t.Context(), order)
		s.down.Store(true)
		go here.Complete(t.Context(), c)
		go idem.Do(t.Context(), there, idem.ID("other"), func(context.Context) error { return nil }) //nolint:errcheck // it tells of the outage
		time.Sleep(16*time.Second + 100*time.Millisecond)
		s.down.Store(false)
		ran, err := idem.Do(t.Context(), there, order, func(context.Context) error { return nil })
		require.NoError(t, err)
		require.False(t, ran)
		time.Sleep(time.Minute) // for the other message
	})
}

// pausedStore takes the claims of an outage after it, when nobody waits for the replies.
type pausedStore struct {
	*sharedStore
	mu     sync.Mutex
	claims []func()
}

func (s *pausedStore) Claim(ctx context.Context, c Claim, lease time.Duration) (bool, error) {
	if s.down.Load() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.claims = append(s.claims, func() { _, _ = s.Memory.Claim(context.Background(), c, lease) })
	}
	return s.sharedStore.Claim(ctx, c, lease)
}

func (s *pausedStore) goOn() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, claim := range s.claims {
		claim()
	}
	s.down.Store(false)
}

func TestACompletionReplacesAClaimThatNobodyHolds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &pausedStore{sharedStore: newSharedStore()}
		here, there := newTestGuard(t, s, FailClosed()), newTestGuard(t, s, FailClosed())
		c, _ := here.TryBegin(t.Context(), order)
		s.down.Store(true)
		time.AfterFunc(20*time.Second, s.goOn)
		go here.Complete(t.Context(), c)
		start := time.Now()
		ran, err := idem.Do(t.Context(), there, order, func(context.Context) error { return nil })
		require.NoError(t, err)
		require.False(t, ran)
		require.Less(t, time.Since(start), 25*time.Second, "it needn't wait until that claim ends")
	})
}

func TestAMessageStaysHandledIfAnotherProcessFailsToHandleItToo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		hangs, other := newTestGuard(t, s), newTestGuard(t, s)
		late, c := beginTwice(t, s, hangs, other)
		hangs.Complete(t.Context(), late)
		time.Sleep(time.Minute) // the other one renews its claim
		other.Release(t.Context(), c)
		require.Equal(t, idem.Completed, second(other.TryBegin(t.Context(), order)))
	})
}

// With a long lease, a claim that has ended in an outage is renewed as soon as the store is back.
func TestARunningMessageKeepsItsClaimAfterAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		here, there := newTestGuard(t, s, FailClosed(), WithLease(5*time.Minute)), newTestGuard(t, s, FailClosed(), WithLease(5*time.Minute))
		c, _ := here.TryBegin(t.Context(), order)
		s.down.Store(true)
		time.AfterFunc(6*time.Minute+time.Second, func() { s.down.Store(false) })
		time.AfterFunc(10*time.Minute, func() { here.Complete(t.Context(), c) })
		require.NoError(t, there.Wait(t.Context(), order))
		_, state := there.TryBegin(t.Context(), order)
		require.Equal(t, idem.Completed, state)
	})
}

func TestACancelledContextIsNoFailureOfTheStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		g := newTestGuard(t, s)
		ctx, cancel := context.WithCancel(t.Context())
		c, _ := g.TryBegin(ctx, order)
		cancel()
		g.Complete(ctx, c)
		require.False(t, g.StoreDown())
		_, state := newTestGuard(t, s).TryBegin(t.Context(), order)
		require.Equal(t, idem.Completed, state)
	})
}

func TestGuardForget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		g := newTestGuard(t, s)
		c, _ := g.TryBegin(t.Context(), order)
		g.Complete(t.Context(), c)
		found, err := g.Forget(t.Context(), order)
		require.NoError(t, err)
		require.True(t, found)
		c, state := g.TryBegin(t.Context(), order)
		require.Equal(t, idem.Begun, state)
		found, err = newTestGuard(t, s).Forget(t.Context(), order)
		require.NoError(t, err)
		require.False(t, found, "it is running")
		g.Complete(t.Context(), c)
		require.Equal(t, idem.Completed, second(newTestGuard(t, s).TryBegin(t.Context(), order)))
	})
}

// orderedStore counts renewals, and those beside or after the release of their claim.
type orderedStore struct {
	*Memory
	mu       sync.Mutex
	renewing map[Token]bool
	released map[Token]bool
	renewals int
	late     int
}

func (s *orderedStore) note(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

func (s *orderedStore) Renew(ctx context.Context, c Claim, lease time.Duration) (bool, error) {
	s.note(func() {
		s.renewals++
		s.renewing[c.Token] = true
		if s.released[c.Token] {
			s.late++
		}
	})
	defer s.note(func() { delete(s.renewing, c.Token) })
	return s.Memory.Renew(ctx, c, lease)
}

func (s *orderedStore) Release(ctx context.Context, c Claim) error {
	s.note(func() {
		s.released[c.Token] = true
		if s.renewing[c.Token] {
			s.late++
		}
	})
	return s.Memory.Release(ctx, c)
}

// A renewal beside or after a release would write the claim again, and lock the message out.
func TestNoRenewalRunsBesideOrAfterARelease(t *testing.T) {
	s := &orderedStore{Memory: NewMemory(), renewing: make(map[Token]bool), released: make(map[Token]bool)}
	g := newTestGuard(t, s)
	g.lease = 3 * time.Microsecond // renewed all the time
	// A timer fires only when the scheduler runs, which 2,000 rounds that never block may not need.
	start := time.Now()
	awaitsRenewal := func() (none bool) {
		s.note(func() { none = s.renewals == 0 })
		return none && time.Since(start) < time.Minute
	}
	var all sync.WaitGroup
	for n := range 8 {
		all.Go(func() {
			for round := 0; round < 2000 || awaitsRenewal(); round++ {
				c, _ := g.TryBegin(context.Background(), idem.ID(string(rune('a'+n))))
				g.Release(context.Background(), c)
			}
		})
	}
	all.Wait()
	g.held.Range(func(any, any) bool { t.Error("a claim is left"); return false })
	s.note(func() {
		require.Positive(t, s.renewals)
		require.Zero(t, s.late, "of %d renewals", s.renewals)
	})
}

// After a store that forgot, two processes may have the same message. The first one claims it
// again when the other has released it.
func TestAClaimIsTakenBackWhenTheOtherHolderHasReleasedIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewMemory()
		here, there := newTestGuard(t, s), newTestGuard(t, s)
		first, _ := here.TryBegin(t.Context(), order)
		_, err := s.Forget(t.Context(), here.id(order))
		require.NoError(t, err)
		second, state := there.TryBegin(t.Context(), order)
		require.Equal(t, idem.Begun, state)
		time.Sleep(12 * time.Second)
		there.Release(t.Context(), second)
		time.Sleep(6 * time.Second)
		_, state = there.TryBegin(t.Context(), order)
		require.Equal(t, idem.InFlight, state)
		here.Complete(t.Context(), first)
	})
}

func TestTheStoreRemembersForTheWindow(t *testing.T) {
	for want, opts := range map[time.Duration][]Option{time.Hour: nil, 24 * time.Hour: {WithWindow(24 * time.Hour)}} {
		synctest.Test(t, func(t *testing.T) {
			s := NewMemory()
			g := newTestGuard(t, s, opts...)
			g.Complete(t.Context(), first(g.TryBegin(t.Context(), order)))
			rec, _, err := s.Lookup(t.Context(), g.id(order))
			require.NoError(t, err)
			require.Equal(t, want, rec.Left)
		})
	}
}

func TestInAnOutageTenThousandCompletionsAreKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSharedStore()
		s.down.Store(true)
		g := newTestGuard(t, s)
		for i := range 10_001 {
			g.Complete(t.Context(), first(g.TryBegin(t.Context(), idem.ID(strconv.Itoa(i)))))
		}
		require.ErrorContains(t, closeWithin(t, g, time.Second), "10000 claims are not settled")
		s.down.Store(false)
		require.NoError(t, closeWithin(t, g, time.Minute))
	})
}

func TestTheMemoryDoesNotRememberLongerThanTheStore(t *testing.T) {
	require.Equal(t, 30*time.Second, newTestGuard(t, NewMemory(), WithWindow(time.Minute)).Stats().Horizon)
}

func TestNewGuardRefusesBadOptions(t *testing.T) {
	for want, err := range map[string]error{
		"must be given":                     second(NewGuard(nil, "billing")),
		"the store, the name":               second(NewGuard(NewMemory(), "")),
		"WithWindow(0s): the window must":   second(NewGuard(NewMemory(), "billing", WithWindow(0))),
		"WithLease(999ms): the lease must ": second(NewGuard(NewMemory(), "billing", WithLease(999*time.Millisecond))),
	} {
		require.ErrorIs(t, err, idem.ErrInvalidOption)
		require.ErrorContains(t, err, want)
	}
}

func first[A, B any](a A, _ B) A { return a }

func second[A, B any](_ A, b B) B { return b }
