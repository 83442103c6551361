package idemtest

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"github.com/idem-go/idem"
)

// TestGuard tests that a guard keeps the promises of [idem.IdempotencyGuard], one subtest
// for each. Each of them calls open for the guard that it uses. The guard must compare
// destinations. It needn't be empty: the ids are random.
func TestGuard(t *testing.T, open func(t testing.TB) idem.IdempotencyGuard) {
	t.Helper()
	runInTurn(t, func(t *testing.T) *guardTest { return newGuardTest(t, open(t)) }, guardChecks)
}

// TestGuardExpiry tests that a guard remembers a completed message for at least half the
// window and at most all of it, and that an unsettled claim lasts for at least one lease
// and at most two. Each subtest calls open for a guard, and for a function that lets time
// pass: time.Sleep, or one that moves the guard's clock. If the window or the lease is 0,
// it is not tested.
func TestGuardExpiry(t *testing.T, window, lease time.Duration, open func(t testing.TB) (g idem.IdempotencyGuard, pass func(time.Duration))) {
	t.Helper()
	for _, check := range expiryChecks {
		d := window
		if check.lease {
			d = lease
		}
		if d == 0 {
			continue
		}
		t.Run(check.name, func(t *testing.T) {
			g, pass := open(t)
			check.run(newGuardTest(t, g), d, pass)
		})
	}
}

// guardTest is one check's view of a guard.
type guardTest struct {
	testing.TB
	idem.IdempotencyGuard
	ctx context.Context
}

func newGuardTest(t testing.TB, g idem.IdempotencyGuard) *guardTest {
	ctx, cancel := context.WithTimeout(context.Background(), later)
	t.Cleanup(cancel)
	return &guardTest{TB: t, IdempotencyGuard: g, ctx: ctx}
}

func newIdentity() idem.Identity { return idem.IDAt(rand.Text(), "idemtest") }

// begin claims a message that must be free.
func (g *guardTest) begin(id idem.Identity) idem.Claim {
	g.Helper()
	claim, state := g.TryBegin(g.ctx, id)
	if state != idem.Begun {
		g.Fatalf("TryBegin returns %v, want Begun", state)
	}
	return claim
}

// is fails if TryBegin doesn't return this state.
func (g *guardTest) is(want idem.State, id idem.Identity, when string) {
	g.Helper()
	claim, state := g.TryBegin(g.ctx, id)
	if state != want {
		g.Fatalf("TryBegin returns %v %s, want %v", state, when, want)
	}
	if state != idem.Begun && claim != (idem.Claim{}) {
		g.Fatalf("TryBegin returns %v with a claim", state)
	}
	g.Release(g.ctx, claim)
}

var guardChecks = []namedCheck[*guardTest]{
	{"a message is in flight until its claim is settled", func(g *guardTest) {
		id := newIdentity()
		claim := g.begin(id)
		if claim.Identity() != id || claim.Token() == 0 {
			g.Errorf("the claim has identity %q and token %d", claim.Identity(), claim.Token())
		}
		g.is(idem.InFlight, id, "before the claim is settled")
		g.Release(g.ctx, claim)
		claim = g.begin(id)
		g.Complete(g.ctx, claim)
		g.is(idem.Completed, id, "after Complete")
	}},
	{"a claim is settled once", func(g *guardTest) {
		id := newIdentity()
		released := g.begin(id)
		g.Release(g.ctx, released)
		g.Complete(g.ctx, released)
		g.is(idem.Begun, id, "after Release and Complete")
		completed := g.begin(id)
		g.Complete(g.ctx, completed)
		g.Release(g.ctx, completed)
		g.is(idem.Completed, id, "after Complete and Release")
	}},
	{"only the current claim settles a message", func(g *guardTest) {
		id := newIdentity()
		old := g.begin(id)
		g.Release(g.ctx, old)
		claim := g.begin(id)
		for _, other := range []idem.Claim{old, {}, idem.NewClaim(id, 0), idem.NewClaim(id, claim.Token()+1)} {
			g.Release(g.ctx, other)
			g.is(idem.InFlight, id, "after Release of another claim")
			g.Complete(g.ctx, other)
			g.is(idem.InFlight, id, "after Complete of another claim")
		}
		g.Complete(g.ctx, claim)
	}},
	{"a claim can be settled after its context has ended", func(g *guardTest) {
		ended, cancel := context.WithCancel(g.ctx)
		cancel()
		id := newIdentity()
		g.Release(ended, g.begin(id))
		g.Complete(ended, g.begin(id))
		g.is(idem.Completed, id, "after Complete")
	}},
	{"identities are compared byte for byte", func(g *guardTest) {
		a, long := rand.Text(), strings.Repeat(rand.Text(), 100)
		ids := []idem.Identity{
			idem.IDAt(a+"b", "c"), idem.IDAt(a, "bc"), idem.ID(a + "bc"), idem.ID(a + "BC"), idem.ID(a + "bc "), idem.ID(a + "bc\x00"),
			idem.ID(a + "\xff"), idem.ID(a + "\uFFFD"), idem.ID(a + "\u00e9"), idem.ID(a + "e\u0301"),
			idem.ID(long), idem.ID(long + "b"), idem.ID(long + "c"), idem.IDAt(long, "b"), idem.IDAt("b", long),
		}
		for _, id := range ids {
			g.Complete(g.ctx, g.begin(id))
		}
		for _, id := range ids {
			g.is(idem.Completed, id, "after Complete")
		}
	}},
	{"a message without an id always begins", func(g *guardTest) {
		for range 2 {
			claim := g.begin(idem.IDAt("", "idemtest"))
			g.is(idem.Begun, idem.IDAt("", "idemtest"), "without an id")
			g.Complete(g.ctx, claim)
		}
	}},
	{"the memory of an id can be used again", func(g *guardTest) {
		buffer := []byte(rand.Text())
		id, reused := idem.ID(string(buffer)), idem.ID(unsafe.String(&buffer[0], len(buffer)))
		claim := g.begin(reused)
		copy(buffer, "used for something else")
		g.is(idem.InFlight, id, "after its memory was used again")
		g.Complete(g.ctx, claim)
		g.is(idem.Completed, id, "after its memory was used again")
	}},
	{"one of many concurrent calls begins", func(g *guardTest) {
		for range 20 {
			id := newIdentity()
			var begun atomic.Int32
			together(8, func() {
				if _, state := g.TryBegin(g.ctx, id); state == idem.Begun {
					begun.Add(1)
				}
			})
			if n := begun.Load(); n != 1 {
				g.Fatalf("%d calls have begun, want 1", n)
			}
		}
	}},
	{"a message that succeeds runs once among concurrent copies", func(g *guardTest) {
		for range 20 {
			id := newIdentity()
			var runs atomic.Int32
			together(8, func() {
				_, err := idem.Do(g.ctx, g.IdempotencyGuard, id, func(context.Context) error {
					if runs.Add(1) == 1 {
						return errors.New("the first run fails")
					}
					return nil
				})
				if errors.Is(err, context.DeadlineExceeded) {
					g.Error("a copy waits although no claim is in flight")
				}
			})
			if n := runs.Load(); n != 2 {
				g.Fatalf("%d runs, want one that fails and one that succeeds", n)
			}
		}
	}},
	{"Wait returns when the message is not in flight or the context ends", func(g *guardTest) {
		id := newIdentity()
		if err := g.Wait(g.ctx, id); err != nil {
			g.Errorf("Wait for a free message: %v", err)
		}
		g.begin(id)
		ctx, cancel := context.WithCancel(g.ctx)
		time.AfterFunc(10*time.Millisecond, cancel)
		var err error
		for err == nil && g.ctx.Err() == nil { // it may return early
			err = g.Wait(ctx, id)
		}
		if !errors.Is(err, context.Canceled) {
			g.Errorf("Wait returns %v after its context was canceled", err)
		}
	}},
}

// together calls fn from n goroutines at once and waits for them.
func together(n int, fn func()) {
	var end sync.WaitGroup
	start := make(chan struct{})
	for range n {
		end.Add(1)
		go func() {
			defer end.Done()
			<-start
			fn()
		}()
	}
	close(start)
	end.Wait()
}

var expiryChecks = []struct {
	name  string
	lease bool
	run   func(g *guardTest, d time.Duration, pass func(time.Duration))
}{
	{"a completed message is remembered for half the window", false, func(g *guardTest, window time.Duration, pass func(time.Duration)) {
		first, second := newIdentity(), newIdentity()
		g.Complete(g.ctx, g.begin(first))
		pass(window * 4 / 10)
		g.Complete(g.ctx, g.begin(second))
		pass(window * 4 / 10)
		g.is(idem.Completed, second, "after 0.4 windows")
	}},
	{"a completed message is forgotten after the window, though it is looked up", false, func(g *guardTest, window time.Duration, pass func(time.Duration)) {
		id := newIdentity()
		g.Complete(g.ctx, g.begin(id))
		pass(window * 4 / 10)
		g.is(idem.Completed, id, "after 0.4 windows")
		pass(window * 6 / 10)
		g.is(idem.Begun, id, "after a window")
	}},
	{"an unsettled claim lasts for a lease", true, func(g *guardTest, lease time.Duration, pass func(time.Duration)) {
		id := newIdentity()
		g.begin(id)
		pass(lease * 8 / 10)
		g.is(idem.InFlight, id, "after 0.8 leases")
	}},
	{"an unsettled claim settles nothing after two leases", true, func(g *guardTest, lease time.Duration, pass func(time.Duration)) {
		id := newIdentity()
		old := g.begin(id)
		pass(2 * lease)
		g.Complete(g.ctx, old)
		claim := g.begin(id)
		g.Release(g.ctx, old)
		g.is(idem.InFlight, id, "after Release of a claim whose lease is over")
		g.Complete(g.ctx, claim)
		g.is(idem.Completed, id, "after Complete")
	}},
}
