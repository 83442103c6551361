//go:build go1.25

package receivertest

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/idem-go/idem"
)

var errBroken = errors.New("broken")

// scene is a Receiver whose handler returns one of the given errors after the other, and
// then nil. All that happens is written into its diary.
type scene struct {
	*diary
	Receiver[*delivery]
	guard  *notingGuard
	log    bytes.Buffer
	events []Event
}

func newScene(t testing.TB, returns ...error) *scene {
	s := &scene{diary: &diary{}}
	s.guard = newNotingGuard(t, s.diary)
	s.Guard = s.guard
	s.Logger = slog.New(slog.NewTextHandler(&s.log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	s.Observe = func(_ context.Context, e Event) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.events = append(s.events, e)
	}
	s.Handle = func(context.Context, *delivery) error {
		s.add("run")
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(returns) == 0 {
			return nil
		}
		err := returns[0]
		returns = returns[1:]
		return err
	}
	return s
}

func (s *scene) delivery(id string) *delivery {
	return &delivery{diary: s.diary, id: IDAt(id, "orders")}
}

func failures(n int) []error {
	all := make([]error, n)
	for i := range all {
		all[i] = errBroken
	}
	return all
}

type ownOutcomeError struct{ error }

func (ownOutcomeError) Outcome() Outcome { return Ack }

func TestWhatTheHandlerReturnsDecides(t *testing.T) {
	for name, test := range map[string]struct {
		returns error
		want    string
	}{
		"nil":      {nil, "begin: Begun, run, complete, ack"},
		"an error": {errBroken, "begin: Begun, run, run, complete, ack"},
		"own type": {ownOutcomeError{errBroken}, "begin: Begun, run, run, complete, ack"},
		"Requeue":  {WithOutcome(errBroken, Requeue), "begin: Begun, run, release, requeue for broken"},
		"Reject":   {WithOutcome(errBroken, Reject), "begin: Begun, run, release, reject for attempt 1 failed: broken"},
		"Postpone": {WithOutcome(nil, Postpone), "begin: Begun, run, release, ack"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScene(t, test.returns)
				_ = s.Receive(t.Context(), s.delivery("a"))
				require.Equal(t, test.want, s.String())
			})
		})
	}
}

func TestADuplicateIsAckedWithoutARun(t *testing.T) {
	s := newScene(t)
	require.NoError(t, s.Receive(t.Context(), s.delivery("a")))
	require.NoError(t, s.Receive(t.Context(), s.delivery("a")))
	require.Equal(t, "begin: Begun, run, complete, ack, begin: Completed, ack", s.String())
}

func TestWithoutAGuardEveryDeliveryRuns(t *testing.T) {
	s := newScene(t)
	s.Guard = nil
	require.NoError(t, s.Receive(t.Context(), s.delivery("a")))
	require.NoError(t, s.Receive(t.Context(), s.delivery("a")))
	require.Equal(t, "run, ack, run, ack", s.String())
	require.Equal(t, "orders", s.events[0].Name)
}

func TestWithoutAGuardAnUnreadableIDIsNoFailure(t *testing.T) {
	s := newScene(t)
	s.Guard, s.MaxAttempts = nil, 1
	d := s.delivery("a")
	d.idError = errBroken
	require.NoError(t, s.Receive(t.Context(), d))
	require.Equal(t, "run, ack", s.String())
}

func TestMaxAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, failures(3)...)
		s.MaxAttempts = 3
		require.ErrorIs(t, s.Receive(t.Context(), s.delivery("a")), errBroken)
		require.Equal(t, "begin: Begun, run, run, run, release, reject for attempt 3 failed: broken", s.String())

		s = newScene(t, failures(2)...)
		s.MaxAttempts = 3
		require.NoError(t, s.Receive(t.Context(), s.delivery("a")))
	})
}

func TestAFinishedMessageGetsAllItsAttemptsAgain(t *testing.T) {
	for name, finish := range map[string]func(context.Context, *delivery) error{
		"handled":                 func(context.Context, *delivery) error { return nil },
		"rejected by its handler": func(ctx context.Context, d *delivery) error { return d.Reject(ctx, errBroken) },
	} {
		simulate(t, name, func(t *testing.T) {
			s := newScene(t)
			s.Guard, s.MaxAttempts = nil, 3
			s.Handle = func(ctx context.Context, d *delivery) error {
				if s.add("run"); s.count("run") == 3 {
					return finish(ctx, d)
				}
				return errBroken
			}
			require.NoError(t, s.Receive(t.Context(), s.delivery("a")))
			require.ErrorIs(t, s.Receive(t.Context(), s.delivery("a")), errBroken)
			require.Equal(t, 6, s.count("run"))
		})
	}
}

func TestAPanicIsAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		panics := true
		s.Handle = func(context.Context, *delivery) error {
			if s.add("run"); panics {
				panics = false
				panic("no such order")
			}
			return nil
		}
		require.NoError(t, s.Receive(t.Context(), s.delivery("a")))
		require.Equal(t, "begin: Begun, run, run, complete, ack", s.String())
		require.Contains(t, s.log.String(), "no such order")
		require.Contains(t, s.log.String(), "TestAPanicIsAFailure", "the stack")
	})
}

func TestAHandlerThatEndsItsGoroutineGivesTheMessageBack(t *testing.T) {
	s := newScene(t)
	s.Handle = func(context.Context, *delivery) error { runtime.Goexit(); return nil }
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = s.Receive(context.Background(), s.delivery("a"))
	}()
	<-done
	require.Equal(t, "begin: Begun, release, requeue for idem: the handler has ended its goroutine", s.String())
}

func TestAMessageThatWasAckedIsHandledEvenIfTheHandlerEndsItsGoroutine(t *testing.T) {
	s := newScene(t)
	s.Handle = func(ctx context.Context, d *delivery) error { defer runtime.Goexit(); return d.Ack(ctx) }
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = s.Receive(context.Background(), s.delivery("a"))
	}()
	<-done
	require.Equal(t, "begin: Begun, ack, complete", s.String())
}

// lateGuard takes a second to answer, as a shared one may.
type lateGuard struct{ IdempotencyGuard }

func (g lateGuard) TryBegin(ctx context.Context, id Identity) (Claim, State) {
	time.Sleep(time.Second)
	return g.IdempotencyGuard.TryBegin(ctx, id)
}

func TestNothingBeginsAfterTheEndOfTheContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		s.Guard = lateGuard{s.guard}
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		require.ErrorIs(t, s.Receive(ctx, s.delivery("a")), context.DeadlineExceeded)
		require.Equal(t, "begin: Begun, release, requeue", s.String())
	})
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		ran, err := Do(ctx, lateGuard{s.guard}, ID("a"), func(context.Context) error { return nil })
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.False(t, ran)
		require.Equal(t, "begin: Begun, release", s.String())
	})
}

// What the handler tells the broker itself decides, whatever it returns.
func TestAHandlerThatSettlesTheDeliveryItself(t *testing.T) {
	for name, test := range map[string]struct {
		settle  func(context.Context, *delivery)
		returns error
		want    string
	}{
		"ack, then an error":      {func(ctx context.Context, d *delivery) { _ = d.Ack(ctx) }, errBroken, "begin: Begun, run, ack, complete"},
		"ack, then Postpone":      {func(ctx context.Context, d *delivery) { _ = d.Ack(ctx) }, WithOutcome(nil, Postpone), "begin: Begun, run, ack, release"},
		"requeue, then no error":  {func(ctx context.Context, d *delivery) { _ = d.Requeue(ctx, nil) }, nil, "begin: Begun, run, requeue, release"},
		"reject, then no error":   {func(ctx context.Context, d *delivery) { _ = d.Reject(ctx, errBroken) }, nil, "begin: Begun, run, reject for broken, release"},
		"requeue, then an error":  {func(ctx context.Context, d *delivery) { _ = d.Requeue(ctx, nil) }, errBroken, "begin: Begun, run, requeue, release"},
		"it is lost, no error":    {func(_ context.Context, d *delivery) { d.lose() }, nil, "begin: Begun, run, complete, ack"},
		"it is lost, an error":    {func(_ context.Context, d *delivery) { d.lose() }, errBroken, "begin: Begun, run, release"},
		"it is lost, then Reject": {func(_ context.Context, d *delivery) { d.lose() }, WithOutcome(errBroken, Reject), "begin: Begun, run, release"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScene(t)
				s.Handle = func(ctx context.Context, d *delivery) error {
					s.add("run")
					test.settle(ctx, d)
					return test.returns
				}
				_ = s.Receive(t.Context(), s.delivery("a"))
				require.Equal(t, test.want, s.String())
			})
		})
	}
}

func TestALostDeliveryIsNeitherRunNorSettled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		d := s.delivery("a")
		d.lose()
		require.ErrorContains(t, s.Receive(t.Context(), d), "taken the message back")
		require.Empty(t, s.String())

		s = newScene(t, failures(1)...)
		d = s.delivery("a")
		s.Backoff = func(int) time.Duration { d.lose(); return time.Second }
		require.ErrorContains(t, s.Receive(t.Context(), d), "taken the message back")
		require.Equal(t, "begin: Begun, run, release", s.String(), "lost while it rested")
	})
}

func TestAnOldClaimIsBegunAnewBeforeTheNextRun(t *testing.T) {
	for name, test := range map[string]struct {
		rest time.Duration
		want string
	}{
		"just younger than half a lease": {5*time.Minute - 1, "begin: Begun, run, run, complete, ack"},
		"half a lease old":               {5 * time.Minute, "begin: Begun, run, release, begin: Begun, run, complete, ack"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScene(t, failures(1)...)
				s.guard.lease = 10 * time.Minute
				s.Backoff = func(int) time.Duration { return test.rest }
				require.NoError(t, s.Receive(t.Context(), s.delivery("a")))
				require.Equal(t, test.want, s.String())
			})
		})
	}
}

// run starts a delivery whose handler runs until finish is called.
func (s *scene) run(t *testing.T, id string) (finish func(error)) {
	result, done := make(chan error), make(chan struct{})
	first := &Receiver[*delivery]{Guard: s.Guard, Logger: s.Logger}
	first.Handle = func(context.Context, *delivery) error { s.add("run first"); return <-result }
	go func() {
		defer close(done)
		_ = first.Receive(t.Context(), s.delivery(id))
	}()
	synctest.Wait()
	return func(err error) { result <- err; <-done }
}

func TestACopyOfARunningMessageIsHeld(t *testing.T) {
	for name, test := range map[string]struct {
		first error
		want  string
	}{
		"the first is handled": {nil, "complete, ack, begin: Completed, ack"},
		"the first fails":      {WithOutcome(errBroken, Reject), "release, reject for attempt 1 failed: broken, begin: Begun, run, complete, ack"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScene(t)
				finish := s.run(t, "a")
				second := make(chan error)
				go func() { second <- s.Receive(t.Context(), s.delivery("a")) }()
				time.Sleep(5 * time.Minute)
				before := s.String()
				require.Equal(t, "begin: Begun, run first, begin: InFlight", before)
				finish(test.first)
				require.NoError(t, <-second)
				// The copy may go on before or after the first one tells the broker.
				require.ElementsMatch(t, strings.Split(test.want, ", "), strings.Split(strings.TrimPrefix(s.String(), before+", "), ", "))
			})
		})
	}
}

// A planned stop must not send good messages to the dead letters.
func TestARunThatFailsWhileStoppingDoesNotCount(t *testing.T) {
	for name, test := range map[string]struct {
		returns error
		want    string
	}{
		"its context ended": {context.Canceled, "begin: Begun, release, requeue"},
		"Reject":            {WithOutcome(errBroken, Reject), "begin: Begun, release, reject for attempt 1 failed: broken"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			s.MaxAttempts = 1
			ctx, cancel := context.WithCancel(t.Context())
			s.Handle = func(context.Context, *delivery) error { cancel(); return test.returns }
			_ = s.Receive(ctx, s.delivery("a"))
			require.Equal(t, test.want, s.String())
		})
	}
}

func TestHoldTimeout(t *testing.T) {
	t.Run("a held copy goes back without a cause", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := newScene(t)
			finish := s.run(t, "a")
			start := time.Now()
			require.ErrorContains(t, s.Receive(t.Context(), s.delivery("a")), "HoldTimeout is over while the message waits")
			require.Equal(t, 15*time.Minute, time.Since(start))
			require.Equal(t, "begin: Begun, run first, begin: InFlight, requeue", s.String())
			finish(nil)
		})
	})
	t.Run("a failed message goes back with its cause", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := newScene(t, failures(1000)...)
			s.HoldTimeout = time.Minute
			start := time.Now()
			require.ErrorIs(t, s.Receive(t.Context(), s.delivery("a")), errBroken)
			require.Equal(t, time.Minute, time.Since(start))
			require.True(t, strings.HasSuffix(s.String(), "run, release, requeue for broken"), s.String())
		})
	})
	for name, test := range map[string]struct {
		firstFailure time.Duration
		want         string
	}{
		"failing for half of the time is rejected":          {30 * time.Second, "begin: Begun, run, release, reject for attempt 1 failed: broken"},
		"failing for less than half of the time, goes back": {30*time.Second + 1, "begin: Begun, run, release, requeue for broken"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScene(t)
				s.HoldTimeout, s.MaxAttempts = time.Minute, 100
				s.Backoff = func(int) time.Duration { return time.Hour }
				s.Handle = func(context.Context, *delivery) error {
					s.add("run")
					time.Sleep(test.firstFailure)
					return errBroken
				}
				_ = s.Receive(t.Context(), s.delivery("a"))
				require.Equal(t, test.want, s.String())
			})
		})
	}
	t.Run("a message that the broker won't deliver again stays", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := newScene(t, append(failures(99), WithOutcome(errBroken, Requeue))...)
			d := s.delivery("a")
			d.last = true
			require.NoError(t, s.Receive(t.Context(), d))
			require.Equal(t, 101, s.count("run"))
		})
	})
}

func TestAMessageThatCannotBeRejectedRunsAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, WithOutcome(errBroken, Reject))
		d := s.delivery("a")
		d.refuses = true
		require.NoError(t, s.Receive(t.Context(), d))
		require.Equal(t, "begin: Begun, run, release, refuse to reject, begin: Begun, run, complete, ack", s.String())
		require.Equal(t, Retried, s.events[0].Result)
		require.Contains(t, s.log.String(), "no place for dead letters")
	})
}

// How long an outage may last before good messages are rejected, as MaxAttempts says.
func TestDefaultBackoff(t *testing.T) {
	for attempts, want := range map[int]time.Duration{5: 1500 * time.Millisecond, 10: 51 * time.Second, 20: 6 * time.Minute, 30: 11 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			s := newScene(t, failures(attempts)...)
			s.MaxAttempts = attempts
			start := time.Now()
			_ = s.Receive(t.Context(), s.delivery("a"))
			require.InEpsilon(t, want, time.Since(start), 0.15)
		})
	}
}

func TestWhenTheContextEndsTheMessageIsGivenBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, failures(100)...)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, s.Receive(ctx, s.delivery("a")), context.DeadlineExceeded)
		require.True(t, strings.HasSuffix(s.String(), "run, release, requeue"), "without a cause: %s", s)

		s = newScene(t)
		require.ErrorIs(t, s.Receive(ctx, s.delivery("a")), context.DeadlineExceeded)
		require.Equal(t, "requeue", s.String(), "it never ran")

		s = newScene(t, context.Canceled)
		require.NoError(t, s.Receive(t.Context(), s.delivery("a")), "the handler's own context.Canceled is a failure like others")
	})
}

func TestACallToTheBrokerHasATimeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		for _, test := range []struct{ sinceAnother, want time.Duration }{
			{15 * time.Second, 15 * time.Second}, // they share a limit
			{15*time.Second + 1, 30 * time.Second},
		} {
			require.NoError(t, s.Receive(t.Context(), s.delivery("another")))
			time.Sleep(test.sinceAnother)
			d := s.delivery(test.want.String())
			d.stuck = true
			start := time.Now()
			require.ErrorIs(t, s.Receive(t.Context(), d), context.DeadlineExceeded)
			require.Equal(t, test.want, time.Since(start))
		}
		require.Equal(t, 3, s.count("complete"), "what is handled stays so")
	})
}

func TestAFailedAckShowsInTheStatusAndTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		d := s.delivery("a")
		d.stuck = true
		require.ErrorIs(t, s.Receive(t.Context(), d), context.DeadlineExceeded)
		require.ErrorIs(t, s.Status().LastError, context.DeadlineExceeded)
		require.Contains(t, s.log.String(), `level=WARN msg="idem: ack failed"`)
	})
}

// nothing is a delivery that costs nothing.
type nothing struct {
	Delivery
	id      Identity
	outcome Outcome
}

func (d *nothing) Identity() (Identity, error)        { return d.id, nil }
func (*nothing) Lost() bool                           { return false }
func (*nothing) SentAt() time.Time                    { return time.Now() }
func (*nothing) Requeue(context.Context, error) error { return nil }
func (d *nothing) Settled() Outcome                   { return d.outcome }
func (d *nothing) Ack(context.Context) error          { d.outcome = Ack; return nil }

func TestWithoutObserveAMessageAllocatesNothing(t *testing.T) {
	r := Receiver[*nothing]{Handle: func(context.Context, *nothing) error { return nil }}
	d := new(nothing)
	require.Zero(t, testing.AllocsPerRun(1000, func() {
		d.outcome = Unsettled
		_ = r.Receive(context.Background(), d)
	}))
}

func TestAMissingID(t *testing.T) {
	s := newScene(t)
	for range 3 {
		require.NoError(t, s.Receive(t.Context(), &delivery{diary: s.diary}))
	}
	require.Equal(t, 3, s.count("run"), "such messages always run")
	require.Equal(t, 1, strings.Count(s.log.String(), "has no id"), "and the log says so once")
}

func TestAnErrorOfIdentityIsAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		s.MaxAttempts = 2
		d := s.delivery("a")
		d.idError = errBroken
		require.ErrorIs(t, s.Receive(t.Context(), d), errBroken)
		require.Equal(t, "reject for attempt 2 failed: broken", s.String())
	})
}

func TestEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, errBroken)
		s.Backoff = func(int) time.Duration { return time.Second }
		handle := s.Handle
		s.Handle = func(ctx context.Context, d *delivery) error { time.Sleep(time.Minute); return handle(ctx, d) }
		require.NoError(t, s.Receive(t.Context(), s.delivery("a")))
		require.NoError(t, s.Receive(t.Context(), s.delivery("a")))
		require.Equal(t, []Event{
			{Result: Retried, System: "diary", Name: "orders", ID: "a", Attempt: 1, Duration: time.Minute, Err: errBroken},
			{Result: Handled, System: "diary", Name: "orders", ID: "a", Attempt: 2, Duration: time.Minute, Waited: 61 * time.Second},
			{Result: Skipped, System: "diary", Name: "orders", ID: "a", Reason: "duplicate"},
		}, s.events)
	})
}

func TestAnEventOfADeliveryWithoutSystem(t *testing.T) {
	var system string
	r := Receiver[Delivery]{
		Handle:  func(context.Context, Delivery) error { return nil },
		Observe: func(_ context.Context, e Event) { system = e.System },
	}
	require.NoError(t, r.Receive(t.Context(), struct{ Delivery }{newScene(t).delivery("a")}))
	require.Equal(t, "unknown", system)
}

func TestAPanicOfObserveChangesNothing(t *testing.T) {
	s := newScene(t)
	s.Observe = func(context.Context, Event) { panic("no such metric") }
	require.NoError(t, s.Receive(t.Context(), s.delivery("a")))
	require.Equal(t, "begin: Begun, run, complete, ack", s.String())
	require.Contains(t, s.log.String(), "no such metric")
}

func TestOneFailureAMinuteIsLoggedAtInfo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		s.Handle = func(_ context.Context, d *delivery) error {
			if s.add("run " + d.id.ID); s.count("run "+d.id.ID) <= 2 {
				return errBroken
			}
			return nil
		}
		for _, id := range []string{"a", "b", "c"} { // after 0, 30 and 60 seconds
			require.NoError(t, s.Receive(t.Context(), s.delivery(id)))
			time.Sleep(30 * time.Second)
		}
		require.Equal(t, 2, strings.Count(s.log.String(), "level=INFO"), "%s", &s.log)
		require.Equal(t, 4, strings.Count(s.log.String(), "level=DEBUG"))
	})
}

func TestAnInvalidReceiver(t *testing.T) {
	handle := func(context.Context, *delivery) error { return nil }
	for want, r := range map[string]*Receiver[*delivery]{
		"Handle is nil":                          {},
		"MaxAttempts is -1, must be at least 0":  {Handle: handle, MaxAttempts: -1},
		"HoldTimeout is -1s, must be at least":   {Handle: handle, HoldTimeout: -time.Second},
		"Timeout is -2s, must be at least 0":     {Handle: handle, Timeout: -2 * time.Second},
		"MaxUnsettled is -1, must be at least 0": {Handle: handle, MaxUnsettled: -1},
		"Drain is -1s, must be at least 0":       {Handle: handle, Drain: -time.Second},
	} {
		d := &delivery{diary: &diary{}}
		err := r.Receive(t.Context(), d)
		require.ErrorIs(t, err, ErrInvalidReceiver)
		require.ErrorContains(t, err, want)
		require.Empty(t, d.String(), "nothing is lost")
		require.ErrorContains(t, r.Consume(t.Context(), 1, nil), want)
	}
}

// extended is a delivery whose broker wants to hear of it once a minute.
type extended struct {
	*delivery
	calls atomic.Int32
}

func (d *extended) Extend(context.Context) time.Duration {
	d.calls.Add(1)
	return time.Minute
}

func TestExtend(t *testing.T) {
	for name, test := range map[string]struct {
		run  time.Duration
		want int32
	}{
		"until the delivery is settled":                {150 * time.Second, 3}, // at 0, 1 and 2 minutes
		"no longer than a lease for a hanging handler": {10 * time.Hour, 61},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := &extended{delivery: &delivery{diary: &diary{}}}
				r := &Receiver[*extended]{Handle: func(context.Context, *extended) error { time.Sleep(test.run); return nil }}
				r.Logger = slog.New(slog.DiscardHandler)
				require.NoError(t, r.Receive(t.Context(), d))
				time.Sleep(time.Hour)
				require.Equal(t, test.want, d.calls.Load())
			})
		})
	}
}
