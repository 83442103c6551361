//go:build go1.25

package receivertest

import (
	"context"
	"log/slog"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
)

// redeliveryWait is how long a group waits for a message that went back to the broker.
const redeliveryWait = 35 * time.Second

func TestAMessageIsNotOvertakenByItsGroup(t *testing.T) {
	for name, leave := range map[string]func(context.Context, *message) error{
		"the outcome Requeue": func(context.Context, *message) error { return WithOutcome(errBroken, Requeue) },
		"Goexit":              func(context.Context, *message) error { runtime.Goexit(); return nil },
		"back before the handler returns": func(ctx context.Context, m *message) error {
			defer time.Sleep(time.Second)
			return m.Requeue(ctx, nil)
		},
		"back after 30 seconds": func(_ context.Context, m *message) error {
			return m.settle(Requeue, func(id string) { time.AfterFunc(30*time.Second, func() { m.broker.ready <- id }) })
		},
	} {
		simulate(t, name, func(t *testing.T) {
			b := newBroker(t, "a/1", "a/2", "a/3")
			var left atomic.Bool
			b.Handle = func(ctx context.Context, m *message) error {
				if left.Swap(true) {
					return nil
				}
				return leave(ctx, m)
			}
			b.consume(t, 4)
			time.Sleep(time.Minute)
			require.Equal(t, "a/1, a/2, a/3", b.acked.String())
			require.Zero(t, len(b.log.Lines("level=WARN")))
		})
	}
}

func TestAGroupGoesOnIfItsMessageWentToAnotherReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBroker(t, "a/1", "a/2")
		b.Handle = func(_ context.Context, m *message) error {
			if m.id == "a/1" {
				return m.settle(Requeue, func(string) {})
			}
			return nil
		}
		b.consume(t, 2)
		time.Sleep(redeliveryWait + time.Second)
		require.Equal(t, "a/2", b.acked.String())
		require.Equal(t, 1, len(b.log.Lines("group=a queue=orders id=a/1")))
	})
}

func TestAMessageJoinsItsGroupWhenGroupStopsPanicking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBroker(t, "1", "2")
		var calls atomic.Int64
		b.Group = func(*message) string {
			if call := calls.Add(1); call == 2 || call == 3 {
				panic("not yet")
			}
			return "all"
		}
		b.Handle = func(_ context.Context, m *message) error {
			if m.id == "1" {
				time.Sleep(time.Second)
			}
			return nil
		}
		b.consume(t, 2)
		time.Sleep(time.Minute)
		require.Equal(t, "1, 2", b.acked.String())
	})
}

// ofPartition is a delivery of a partition: it is lost first, and its run is ended later.
type ofPartition struct {
	*delivery
	wait, run context.Context
	done      *diary
}

func (d ofPartition) Lost() bool                   { return d.wait.Err() != nil }
func (d ofPartition) WaitContext() context.Context { return d.wait }
func (d ofPartition) RunContext() context.Context  { return d.run }
func (d ofPartition) ReceiverDone()                { d.done.add(d.id.ID) }

func TestALossEndsWaitingAtOnceAndARunWhenTheAdapterSaysSo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, done := newScene(t), new(diary)
		wait, lose := context.WithCancel(t.Context())
		run, revoke := context.WithCancel(t.Context())
		q := &queue{deliveries: s.messages("fails", "a/runs", "a/waits")}
		r := &Receiver[ofPartition]{Logger: s.Logger, MaxAttempts: 2, Backoff: func(int) time.Duration { return time.Minute }}
		r.Handle = func(ctx context.Context, d ofPartition) error {
			if d.id.ID != "fails" {
				<-ctx.Done()
			}
			return errBroken
		}
		result := make(chan error)
		go func() {
			result <- r.Consume(t.Context(), 3, func(ctx context.Context) (ofPartition, error) {
				d, err := q.next(ctx)
				return ofPartition{d, wait, run, done}, err
			})
		}()
		synctest.Wait()
		lose()
		synctest.Wait()
		require.ElementsMatch(t, []string{"fails", "a/waits"}, done.steps)
		revoke()
		require.NoError(t, <-result)
		require.Equal(t, 3, done.len())
		require.Contains(t, s.log.String(), "lost while its handler ran")

		runs := 0
		r.Handle = func(context.Context, ofPartition) error { runs++; return errBroken }
		require.Error(t, r.Receive(t.Context(), ofPartition{s.messages("a/runs")[0], t.Context(), t.Context(), done}))
		require.Equal(t, r.MaxAttempts, runs, "the run that was ended has used no attempt")
	})
}

// expiring is a delivery whose deadline can't be extended.
type expiring struct {
	*delivery
	deadline time.Time
}

func (d expiring) Lost() bool                           { return !time.Now().Before(d.deadline) }
func (d expiring) Extend(context.Context) time.Duration { return time.Until(d.deadline) }

func TestAMissedDeadlineEndsOnlyARunWhoseOrderMatters(t *testing.T) {
	for id, want := range map[string]time.Duration{"a": 50 * time.Second, "group/a": 30 * time.Second} {
		simulate(t, id, func(t *testing.T) {
			s, start := newScene(t), time.Now()
			q := &queue{deliveries: s.messages(id)}
			r := &Receiver[expiring]{Logger: s.Logger, Timeout: 50 * time.Second}
			r.Handle = func(ctx context.Context, _ expiring) error { <-ctx.Done(); return ctx.Err() }
			require.NoError(t, r.Consume(t.Context(), 1, func(ctx context.Context) (expiring, error) {
				d, err := q.next(ctx)
				return expiring{d, start.Add(30 * time.Second)}, err
			}))
			require.Equal(t, want, time.Since(start))
		})
	}
}

func TestAGroupWaitsOnceForAllThatArrivedLost(t *testing.T) {
	for last, want := range map[string]struct {
		took     time.Duration
		warnings int
	}{"a/4": {redeliveryWait, 1}, "b/1": {}} {
		simulate(t, last, func(t *testing.T) {
			start, log := time.Now(), new(testkit.Log)
			q := &queue{deliveries: newScene(t).messages("a/1", "a/2", "a/3", last)}
			r := &Receiver[expiring]{Logger: slog.New(slog.NewTextHandler(log, nil))}
			r.Handle = func(context.Context, expiring) error { return nil }
			require.NoError(t, r.Consume(t.Context(), 1, func(ctx context.Context) (expiring, error) {
				d, err := q.next(ctx)
				if d == q.deliveries[3] {
					return expiring{d, start.Add(time.Hour)}, err
				}
				return expiring{d, start}, err
			}))
			require.Equal(t, want.took, time.Since(start))
			time.Sleep(time.Minute)
			require.Equal(t, want.warnings, len(log.Lines("a group goes on")))
		})
	}
}

func TestARevocableRunHasTheDeadlineOfReceive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, end := newScene(t), time.Now().Add(time.Second)
		ctx, cancel := context.WithDeadline(t.Context(), end)
		defer cancel()
		r := &Receiver[ofPartition]{Logger: s.Logger, MaxAttempts: 2, Handle: func(ctx context.Context, _ ofPartition) error {
			deadline, _ := ctx.Deadline()
			assert.Equal(t, end, deadline)
			<-ctx.Done()
			return ctx.Err()
		}}
		err := r.Receive(ctx, ofPartition{s.delivery("a"), t.Context(), t.Context(), new(diary)})
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

// listening writes what the Receiver tells it into its diary. It refuses a third run.
type listening struct{ *delivery }

func (d listening) JoinedGroup(group string)  { d.add("joined " + group) }
func (d listening) BeginRun() bool            { d.add("begin"); return d.count("begin") < 3 }
func (d listening) EndRun()                   { d.add("end") }
func (d listening) Postponed(context.Context) { d.add("postponed") }
func (d listening) ReceiverDone()             { d.add("done") }

func TestListenersLearnOfTheGroupAndOfEachRun(t *testing.T) {
	for failures, want := range map[int]string{
		1: "joined a, begin, run, end, begin, run, ack, end, done",
		2: "joined a, begin, run, end, begin, run, end, begin, done",
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newScene(t)
			q := &queue{deliveries: s.messages("a/1")}
			r := &Receiver[listening]{Logger: s.Logger, Handle: func(_ context.Context, d listening) error {
				if d.add("run"); d.count("run") <= failures {
					return errBroken
				}
				return nil
			}}
			require.NoError(t, r.Consume(t.Context(), 1, func(ctx context.Context) (listening, error) {
				d, err := q.next(ctx)
				return listening{d}, err
			}))
			require.Equal(t, want, q.deliveries[0].String())
		})
	}
}

func TestAListenerLearnsOfPostponeBeforeTheAck(t *testing.T) {
	s := newScene(t)
	r := &Receiver[listening]{Handle: func(context.Context, listening) error { return WithOutcome(nil, Postpone) }}
	require.NoError(t, r.Receive(t.Context(), listening{s.delivery("a")}))
	require.Equal(t, "begin, postponed, ack, end, done", s.String())
}

func TestAMessageThatWaitsForItsGroupHasNoClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, handled := newScene(t), new(diary)
		all := s.messages("slow", "x", "x")
		all[0].group, all[1].group, all[2].group = "a", "a", "b"
		s.Handle = func(_ context.Context, d *delivery) error {
			if d.id.ID == "slow" {
				time.Sleep(time.Second)
			}
			handled.add(d.id.ID + " in " + d.group)
			return nil
		}
		require.NoError(t, s.Consume(t.Context(), 3, (&queue{deliveries: all}).next))
		require.Equal(t, "x in b, slow in a", handled.String())
	})
}
