//go:build go1.25

package receivertest

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/semaphore"
)

func hang(ctx context.Context, _ *message) error { <-ctx.Done(); return ctx.Err() }

func TestStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, start := newBroker(t), time.Now()
		b.Backoff = func(int) time.Duration { return time.Minute }
		b.Handle = func(ctx context.Context, m *message) error {
			switch m.id {
			case "good":
				return nil
			case "bad":
				return errBroken
			}
			return hang(ctx, m)
		}
		require.Zero(t, b.Status())
		t.Cleanup(func() { require.False(t, b.Status().Consuming, "after the stop") })
		b.consume(t, 4)
		synctest.Wait()
		require.Equal(t, Status{Consuming: true, Workers: 4}, b.Status(), "idle")
		for _, id := range []string{"good", "bad", "bad", "a/1", "a/2"} {
			b.ready <- id
		}
		time.Sleep(time.Second)
		require.Equal(t, Status{
			Consuming: true, Running: 1, BackingOff: 1, Waiting: 2, Workers: 4, OldestFailure: time.Second,
			OldestRun: time.Second, LastSuccess: start, LastError: errBroken, LastErrorAt: start,
		}, b.Status())
	})
}

func TestWorkersAddUpOverTheCallsOfConsume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBroker(t)
		b.Handle = hang
		t.Cleanup(func() { require.Zero(t, b.Status().Workers, "after the stop") })
		b.consume(t, 4)
		b.consume(t, 3)
		synctest.Wait()
		require.Equal(t, 7, b.Status().Workers)
	})
}

func TestOldestFailureLastsUntilItsMessageIsHandled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, start := newBroker(t), time.Now()
		b.Handle = func(context.Context, *message) error {
			if time.Since(start) < time.Hour {
				return Transient(errBroken)
			}
			return nil
		}
		b.consume(t, 4)
		for _, id := range []string{"old", "new"} {
			b.ready <- id
			time.Sleep(20 * time.Minute)
		}
		require.Equal(t, 40*time.Minute, b.Status().OldestFailure, "over several deliveries")
		time.Sleep(time.Hour)
		require.Zero(t, b.Status().OldestFailure)
	})
}

func TestOneLinkThatIsDownShowsInTheStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBroker(t)
		orders, refunds := b.NewLink("orders"), b.NewLink("refunds")
		require.False(t, b.Status().Consuming)
		for range 60 {
			refunds.Down(t.Context(), errBroken)
			orders.Up(t.Context())
			time.Sleep(time.Second)
		}
		require.False(t, b.Status().Consuming)
		require.Equal(t, errBroken, b.Status().LastError)
		require.Equal(t, 2, len(b.log.Lines("queue=refunds error=broken")))
		refunds.Up(t.Context())
		require.True(t, b.Status().Consuming)
		require.Equal(t, 1, len(b.log.Lines("consuming again")))
		orders.Close()
		refunds.Close()
		require.False(t, b.Status().Consuming)
	})
}

func TestSlowRunsAreLogged(t *testing.T) {
	const maxSlowLines = 3
	simulate(t, "while they hang, at a bounded rate", func(t *testing.T) {
		b := newBroker(t, numbered(50)...)
		b.Handle = hang
		b.consume(t, 50)
		time.Sleep(66 * time.Second)
		require.Equal(t, maxSlowLines, len(b.log.Lines("duration=1m5s slow_runs=50 queue=orders id=")))
		time.Sleep(time.Hour)
		require.Equal(t, 61*maxSlowLines, len(b.log.Lines("level=WARN")))
	})
	for took, want := range map[time.Duration]int{time.Minute: 0, 61 * time.Second: 1, 150 * time.Second: 2} {
		simulate(t, "under Receive, "+took.String(), func(t *testing.T) {
			b := newBroker(t, "a")
			b.Handle = func(context.Context, *message) error { time.Sleep(took); return nil }
			m, err := b.next(t.Context())
			require.NoError(t, err)
			require.NoError(t, b.Receive(t.Context(), m))
			require.Equal(t, want, len(b.log.Lines("queue=orders id=a")))
		})
	}
	simulate(t, "when they outlive Consume", func(t *testing.T) {
		b := newBroker(t, "a")
		b.Handle = func(context.Context, *message) error { time.Sleep(100 * time.Second); return nil }
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.NoError(t, b.Consume(ctx, 1, b.next))
		require.Equal(t, 1, len(b.log.Lines("Drain is over")))
		time.Sleep(time.Hour)
		require.Equal(t, 1, len(b.log.Lines("has been running")))
	})
}

func TestMaxUnsettled(t *testing.T) {
	for limit, want := range map[int]struct {
		held int
		full string
	}{0: {160, "the prefetch"}, 20: {20, "MaxUnsettled"}, 3: {3, "MaxUnsettled"}} {
		simulate(t, fmt.Sprint(limit), func(t *testing.T) {
			b := newBroker(t, numbered(500)...)
			b.MaxUnsettled = limit
			b.Handle = func(context.Context, *message) error { return errBroken }
			b.consume(t, 16)
			time.Sleep(10 * time.Second)
			require.Len(t, b.ready, 500-want.held)
			require.Equal(t, 1, len(b.log.Lines("nothing is being received: messages that can't run fill "+want.full, "429s, limit your calls")))
		})
	}
	simulate(t, "caps the workers, and busy ones are no stall", func(t *testing.T) {
		b := newBroker(t, numbered(50)...)
		b.MaxUnsettled, b.Handle = 3, hang
		b.consume(t, 16)
		time.Sleep(10 * time.Second)
		require.Equal(t, 3, b.Status().Running)
		require.Empty(t, b.log.String())
	})
}

func TestCapacityFrom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBroker(t, "a/1", "a/2")
		b.MaxUnsettled, b.Handle = 10, hang
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var seen []Capacity
		require.NoError(t, b.Consume(ctx, 4, func(ctx context.Context) (*message, error) {
			seen = append(seen, CapacityFrom(ctx))
			return b.next(ctx)
		}))
		require.Equal(t, []Capacity{
			{Workers: 4, Unsettled: 10, MaxUnsettled: 10},
			{Workers: 3, Unsettled: 9, MaxUnsettled: 10},
			{Workers: 3, Unsettled: 8, MaxUnsettled: 10},
		}, seen)
	})
}

func TestWithHandleCopiesEverySetting(t *testing.T) {
	b := newBroker(t)
	b.Timeout, b.MaxAttempts, b.MaxUnsettled, b.HoldTimeout, b.Drain = 1, 1, 1, 1, 1
	b.Backoff, b.Group, b.Observe = func(int) time.Duration { return 0 }, (*message).Group, func(context.Context, Event) {}
	derived := reflect.ValueOf(b.WithHandle(hang)).Elem()
	for _, field := range reflect.VisibleFields(derived.Type()) {
		require.False(t, field.IsExported() && derived.FieldByIndex(field.Index).IsZero(), field.Name)
	}
}

func TestASkippedDuplicateIsLogged(t *testing.T) {
	s := newScene(t, fmt.Errorf("inbox: %w", ErrDuplicate))
	for i := range 2 { // found by the handler, then by the guard
		s.log.Reset()
		require.NoError(t, s.Receive(t.Context(), s.delivery("a")))
		require.Regexp(t, `^\S+ level=DEBUG msg="idem: duplicate skipped" queue=orders id=a\n$`, s.log.String())
		require.Equal(t, Skipped, s.events[i].Result)
		require.Equal(t, "duplicate", s.events[i].Reason)
		require.NoError(t, s.events[i].Err)
	}
	require.Equal(t, "begin: Begun, run, complete, ack, begin: Completed, ack", s.String())
}

func TestASkippedDuplicateAllocatesNothing(t *testing.T) {
	r := Receiver[*nothing]{Guard: newBroker(t).Guard, Logger: slog.New(slog.DiscardHandler)}
	ctx, stop := context.WithCancel(t.Context())
	r.Handle = func(context.Context, *nothing) error { stop(); return errBroken }
	require.Error(t, r.Receive(ctx, &nothing{id: ID("failed")}), "the Receiver now has failures to look up")
	r.Handle = func(context.Context, *nothing) error { return nil }
	d := &nothing{id: ID("a")}
	require.Zero(t, testing.AllocsPerRun(1000, func() {
		d.outcome = Unsettled
		_ = r.Receive(context.Background(), d)
		_, _ = Do(context.Background(), r.Guard, ID("a"), nil)
	}))
}

func TestABacklogThatMovesIsNoStall(t *testing.T) {
	for name, test := range map[string]struct {
		group    string
		warnings int
	}{
		"a prefetch below the workers": {},
		"one busy group":               {group: "a", warnings: 1},
	} {
		simulate(t, name, func(t *testing.T) {
			b := newBroker(t, numbered(5000)...)
			b.prefetch = make(semaphore.Semaphore, 4)
			b.Group = func(*message) string { return test.group }
			b.Handle = func(context.Context, *message) error { time.Sleep(1700 * time.Millisecond); return nil }
			b.consume(t, 16)
			time.Sleep(10 * time.Minute)
			require.Equal(t, test.warnings, len(b.log.Lines("level=WARN")))
			require.Equal(t, test.warnings, len(b.log.Lines("nothing is being received for the idle workers")))
		})
	}
}

func TestTheHintForASlowRunFitsTheTimeout(t *testing.T) {
	for timeout, want := range map[time.Duration]string{
		0: "set Receiver.Timeout", time.Second: "ignores its context", time.Hour: "Receiver.Timeout will end",
	} {
		simulate(t, timeout.String(), func(t *testing.T) {
			b := newBroker(t, "a")
			b.Timeout = timeout
			b.Handle = func(context.Context, *message) error { time.Sleep(70 * time.Second); return nil }
			b.consume(t, 1)
			time.Sleep(2 * time.Minute)
			require.Equal(t, 1, len(b.log.Lines(want)))
		})
	}
}

func TestATransientErrorDoesNotHideAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Transient(context.DeadlineExceeded), errBroken)
		require.NoError(t, s.Receive(t.Context(), s.delivery("a")))
		require.Regexp(t, `INFO msg="idem: transient error.*deadline exceeded`, s.log.String())
		require.Regexp(t, `INFO msg="idem: the handler failed.*error=broken`, s.log.String())
	})
}
