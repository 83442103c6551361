//go:build go1.25

package receivertest

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/idem-go/idem"
)

// The tests of this file check that only a message's own failures make it a dead letter.

func TestWaitingForAWorkerIsNotFailing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, runs := newBroker(t, "fails once", "slow"), new(diary)
		b.MaxAttempts = 5
		b.Handle = func(_ context.Context, m *message) error {
			if runs.add(m.id); runs.len() == 1 {
				return errBroken
			}
			time.Sleep(16 * time.Minute)
			return nil
		}
		b.consume(t, 1)
		time.Sleep(time.Hour)
		require.Equal(t, "slow, fails once", b.acked.String())
	})
}

func TestSlowFailuresCountTowardsARejectionForAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBroker(t, "a")
		b.MaxAttempts = 30
		b.Handle = func(context.Context, *message) error { time.Sleep(4 * time.Minute); return errBroken }
		b.consume(t, 1)
		time.Sleep(17 * time.Minute)
		require.Equal(t, "a", b.dead.String())
	})
}

// Another replica has dead-lettered the message in between.
func TestARedrivenMessageRuns(t *testing.T) {
	for name, test := range map[string]struct {
		returns error
		lost    bool
		after   time.Duration
	}{
		"lost with Reject":           {WithOutcome(errBroken, Reject), true, 30 * time.Minute},
		"lost, and redriven at once": {WithOutcome(errBroken, Reject), true, time.Second},
		"lost in its last attempt":   {errBroken, true, 30 * time.Minute},
		"its rejection kept failing": {errBroken, false, time.Minute},
	} {
		simulate(t, name, func(t *testing.T) {
			s := newScene(t)
			first, redriven := s.delivery("a"), s.delivery("a")
			first.refuses = true
			r := &Receiver[withDeadLetters]{Guard: s.Guard, Logger: s.Logger, MaxAttempts: 1}
			r.Handle = func(_ context.Context, d withDeadLetters) error {
				if d.delivery == redriven {
					return nil
				}
				if test.lost {
					d.lose()
				}
				return test.returns
			}
			require.ErrorIs(t, r.Receive(t.Context(), withDeadLetters{first}), errBroken)
			time.Sleep(test.after)
			require.NoError(t, r.Receive(t.Context(), withDeadLetters{redriven}))
		})
	}
}

// firstDelivery says that it is no redelivery.
type firstDelivery struct{ *delivery }

func (firstDelivery) Redelivered() bool { return false }

func TestAFirstDeliveryInheritsNoVerdict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		r := &Receiver[Delivery]{Logger: s.Logger, MaxAttempts: 2, Handle: func(_ context.Context, d Delivery) error {
			if redelivery, ok := d.(*delivery); ok {
				redelivery.lose()
				return errBroken
			}
			return nil
		}}
		for range 2 {
			require.ErrorContains(t, r.Receive(t.Context(), s.delivery("a")), "taken the message back")
		}
		require.NoError(t, r.Receive(t.Context(), firstDelivery{s.delivery("a")}))
	})
}

// limited is a message that its broker dead-letters at the third requeue.
type limited struct {
	*message
	number int
}

func (limited) Last() bool                        { return true }
func (m limited) BrokerDeadLetters() (bool, bool) { return true, m.number == 3 }

func (m limited) Requeue(ctx context.Context, cause error) error {
	if m.number == 3 {
		return m.Reject(ctx, cause)
	}
	return m.message.Requeue(ctx, cause)
}

func TestPoisonReachesTheBrokersDeadLetterQueue(t *testing.T) {
	for name, test := range map[string]struct {
		id      string
		returns error
		within  time.Duration
		want    string
	}{
		"Requeue":            {"1", WithOutcome(errBroken, Requeue), time.Second, "1"},
		"Requeue in a group": {"a/1", WithOutcome(errBroken, Requeue), time.Second, "a/1"},
		"HoldTimeout":        {"1", errBroken, 46 * time.Minute, "1"},
		"but not an outage":  {"1", Transient(errBroken), 2 * time.Hour, ""},
	} {
		simulate(t, name, func(t *testing.T) {
			b, numbers := newBroker(t, test.id, "a/2"), make(map[string]int)
			r := &Receiver[limited]{Logger: b.Logger, Handle: func(_ context.Context, m limited) error {
				if m.id == test.id {
					return test.returns
				}
				if test.id == "a/1" && b.dead.len() == 0 {
					t.Error("the group went on too early")
				}
				return nil
			}}
			ctx, cancel := context.WithTimeout(t.Context(), test.within)
			defer cancel()
			require.NoError(t, r.Consume(ctx, 2, func(ctx context.Context) (limited, error) {
				m, err := b.next(ctx)
				if err != nil {
					return limited{}, err
				}
				numbers[m.id]++
				return limited{m, numbers[m.id]}, nil
			}))
			require.Equal(t, test.want, b.dead.String())
			require.Equal(t, "a/2", b.acked.String())
		})
	}
}

// counted is a delivery of a broker that dead-letters at its delivery limit, which is far off.
type counted struct{ *delivery }

func (counted) BrokerDeadLetters() (bool, bool) { return true, false }

func TestAnOutageUsesNoDeliveryOfABrokerThatDeadLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, end := newScene(t), time.Now().Add(time.Hour)
		r := &Receiver[counted]{Logger: s.Logger, Handle: func(context.Context, counted) error {
			if time.Now().Before(end) {
				return Transient(errBroken)
			}
			return nil
		}}
		require.NoError(t, r.Receive(t.Context(), counted{s.delivery("a")}))
		require.Equal(t, "ack", s.String())
	})
}

func TestADeliveryThatNeverRanUsesNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, errBroken)
		s.MaxAttempts = 2
		stopped, stop := context.WithCancel(t.Context())
		stop()
		require.ErrorIs(t, s.Receive(stopped, s.delivery("a")), context.Canceled)
		require.NoError(t, s.Receive(t.Context(), s.delivery("a")))
		require.Equal(t, "requeue, begin: Begun, run, run, complete, ack", s.String())
	})
}
