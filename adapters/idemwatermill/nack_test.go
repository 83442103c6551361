//go:build go1.25

package idemwatermill

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/gochannel"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
)

func TestOutputsThatCannotBePublishedBackOffAndCount(t *testing.T) {
	for _, guarded := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			s, start := newScene(t), time.Now()
			if !guarded {
				s.receiver.Guard = nil
			}
			s.refuse, s.receiver.MaxAttempts = 3, 3
			s.receiver.Backoff = func(attempt int) time.Duration { return time.Duration(attempt) * time.Second }
			s.receiver.Observe = func(_ context.Context, e idem.Event) { s.add(e.Result.String() + " " + time.Since(start).String()) }
			s.outside = []message.HandlerMiddleware{s.poisonQueue()}
			s.start()
			require.Equal(t, []string{
				"run", "refused", "returned 0s", "run", "refused", "returned 1s", "run", "refused", "returned 3s", "poison", "rejected 6s",
			}, s.publish("a"))
		})
	}
}

func TestARejectedMessageBacksOffWithoutAPoisonQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, slices.Repeat([]error{idem.WithOutcome(errHandler, idem.Reject)}, 1000)...)
		s.start()
		require.InDelta(t, 128, len(s.publish("a")), 15, "a run every 30 seconds")
	})
}

func TestAPoisonQueueThatFailsDoesNotRepeatTheHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, idem.WithOutcome(errHandler, idem.Reject))
		s.refuse, s.outside = 2, []message.HandlerMiddleware{s.poisonQueue()}
		s.start()
		require.Equal(t, []string{"run", "refused", "refused", "poison"}, s.publish("a"))
	})
}

func TestTimeoutTransientMaxUnsettledAndStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		s.receiver.Timeout, s.receiver.MaxAttempts, s.receiver.MaxUnsettled = 10*time.Second, 1, 2
		s.handle = func(msg *message.Message) ([]*message.Message, error) {
			<-msg.Context().Done()
			return nil, idem.Transient(msg.Context().Err())
		}
		s.outside = []message.HandlerMiddleware{s.poisonQueue()}
		s.start()
		require.Equal(t, idem.Status{Consuming: true}, s.receiver.Status())
		require.Empty(t, s.publish("a", "b", "c"), "no dead letter")
		synctest.Wait()
		status := s.receiver.Status()
		require.Equal(t, 2, status.Running+status.BackingOff+status.Waiting)
		require.ErrorIs(t, status.LastError, context.DeadlineExceeded)
	})
}

func TestOutputsOutliveTheTimeout(t *testing.T) {
	m, err := New(&Receiver{Timeout: time.Minute}, orderID)
	require.NoError(t, err)
	msg := order("a")
	defer msg.Ack()
	outputs, err := m(func(msg *message.Message) ([]*message.Message, error) {
		return []*message.Message{msg.CopyWithContext()}, nil
	})(msg)
	require.NoError(t, err)
	require.NoError(t, outputs[0].Context().Err())
}

func TestRunReportsTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testkit.Log
		r, recovery := &Receiver{Logger: log.Logger()}, time.Now().Add(time.Minute)
		once, err := New(r, orderID)
		require.NoError(t, err)
		router := message.NewDefaultRouter(nil)
		router.AddMiddleware(once)
		router.AddConsumerHandler("billing", "orders", gochannel.NewGoChannel(gochannel.Config{}, nil), func(*message.Message) error { return nil })
		ended := make(chan error)
		go func() { ended <- Run(t.Context(), router, r, func() bool { return !time.Now().Before(recovery) }) }()
		synctest.Wait()
		require.False(t, r.Status().Consuming)
		time.Sleep(2 * time.Minute) // simulated
		require.True(t, r.Status().Consuming)
		require.NoError(t, router.Close())
		require.NoError(t, <-ended)
		require.False(t, r.Status().Consuming)
		require.Len(t, log.Lines("level=WARN"), 2)
	})
}

func TestRunLogsAStopAtItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testkit.Log
		router := message.NewDefaultRouter(nil)
		router.AddConsumerHandler("billing", "orders", gochannel.NewGoChannel(gochannel.Config{}, nil), func(*message.Message) error { return nil })
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, Run(ctx, router, &Receiver{Logger: log.Logger()}, nil))
		require.Len(t, log.Lines("level=INFO", "deadline="), 1)
	})
}

func TestTheNacksOfAMessageWithoutAnIDCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		s.receiver.MaxAttempts, s.refuse, s.outside = 2, 2, []message.HandlerMiddleware{s.poisonQueue()}
		s.start()
		require.Equal(t, []string{"run", "refused", "run", "refused", "poison"}, s.publish(""))
		require.Equal(t, []string{"run", "invoices"}, s.publish(""))
	})
}
