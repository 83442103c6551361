//go:build go1.25

package idemsqs

import (
	"context"
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/idem-go/idem"
	"github.com/stretchr/testify/require"
)

// refuseFirst lets an operation fail n times, as a request or as an entry of a batch.
func (f *fake) refuseFirst(n int, refused string, err error) {
	f.refuse = func(op string, _ request) error {
		if op != refused || n == 0 {
			return nil
		}
		n--
		return err
	}
}

func TestNoAckIsLost(t *testing.T) {
	for name, setUp := range map[string]func(*fake){
		"entries fail":          func(f *fake) { f.refuseFirst(7, "DeleteMessage", errInternal) },
		"entries are throttled": func(f *fake) { f.refuseFirst(100, "DeleteMessage", errThrottled) },
		"batches are throttled": func(f *fake) { f.refuseFirst(5, "DeleteMessageBatch", errThrottled) },
		"batches are denied":    func(f *fake) { f.refuseFirst(1000, "DeleteMessageBatch", errDenied) },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, "orders", func(t *testing.T, q *queue) {
				q.publish(numbers(20)...)
				q.workers = 32
				q.sqs.addLatency()
				setUp(q.sqs)
				q.runFor(5*roundTrip, &Receiver{Handle: succeed})
				require.Empty(t, q.messages)
				require.Empty(t, q.log.Lines())
			})
		})
	}
}

func TestOnlyAListedEntryHasSucceeded(t *testing.T) {
	errs := entryErrors(3, []string{"2", "3", "-1", "x"}, aws.String, []types.BatchResultErrorEntry{{Id: entryID(0), Code: aws.String("InternalError")}})
	require.ErrorContains(t, errs[0], "InternalError")
	require.Equal(t, []error{errNoResult, nil}, errs[1:])
}

func TestPostponeKeepsWithinWhatSQSAllows(t *testing.T) {
	const run = time.Minute
	const longest = 12*time.Hour - run - callTimeout
	for delay, want := range map[time.Duration]time.Duration{
		-time.Hour: 0, 900 * time.Millisecond: time.Second, 12 * time.Hour: longest, 24 * time.Hour: longest, math.MaxInt64: longest,
	} {
		inBubble(t, "orders", func(t *testing.T, q *queue) {
			q.publish("a")
			q.workers = 1
			start := time.Now()
			q.runFor(run-time.Second, &Receiver{MaxAttempts: 1, Handle: func(ctx context.Context, d *Delivery) error {
				time.Sleep(run)
				return d.Postpone(ctx, delay)
			}}, WithDeadLetterQueue(deadURL))
			require.Empty(t, q.dead.messages)
			require.Equal(t, want, q.messages[0].hidden.Sub(start)-run, "for %v", delay)
		})
	}
}

func TestPostponeDuringAnOutageIsTransient(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.publish("a")
		d := q.next(q.source())
		q.sqs.fail("*")
		require.True(t, idem.IsTransient(d.Postpone(t.Context(), time.Hour)))
		require.Equal(t, idem.Unsettled, d.Settled())
	})
}

func TestALateExtensionDoesNotUndoPostpone(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.publish("a")
		q.sqs.enRoute = func(_ context.Context, op string, in request) {
			if op == "ChangeMessageVisibility" && in.VisibilityTimeout == 30 {
				time.Sleep(500 * time.Millisecond)
			}
		}
		q.runFor(2*time.Minute, &Receiver{Handle: func(ctx context.Context, d *Delivery) error {
			time.Sleep(10100 * time.Millisecond)
			return d.Postpone(ctx, time.Hour)
		}})
		require.Equal(t, 1, q.deliveries())
	})
}

func TestADeniedExtensionAndTheLossAreLogged(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.publish("a")
		q.workers = 1
		q.sqs.refuseFirst(1000, "ChangeMessageVisibility", errDenied)
		q.runFor(40*time.Second, &Receiver{Handle: func(_ context.Context, d *Delivery) error {
			if d.deliveries() == 1 {
				time.Sleep(38 * time.Second)
			}
			return nil
		}})
		lines := q.log.Lines()
		require.Len(t, lines, 2)
		require.Contains(t, lines[0], "AccessDenied")
		require.Contains(t, lines[1], "id-1")
	})
}

func TestAFIFOGroupWaitsForItsMessage(t *testing.T) {
	for name, firstRun := range map[string]func(context.Context, *Delivery) error{
		"postponed briefly":  func(ctx context.Context, d *Delivery) error { return d.Postpone(ctx, 2*time.Second) },
		"postponed for long": func(ctx context.Context, d *Delivery) error { return d.Postpone(ctx, 3*time.Minute) },
		"requeued":           func(ctx context.Context, d *Delivery) error { return d.Requeue(ctx, nil) },
		"outcome Requeue":    func(context.Context, *Delivery) error { return idem.WithOutcome(errHandler, idem.Requeue) },
		"lost alone":         func(ctx context.Context, _ *Delivery) error { <-ctx.Done(); return ctx.Err() },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, "orders.fifo", func(t *testing.T, q *queue) {
				q.publishGroup("ann", numbers(5)...)
				q.workers = 8
				second := q.messages[1]
				q.sqs.refuse = func(_ string, in request) error {
					if second.received == 1 && in.ReceiptHandle == second.ReceiptHandle && in.VisibilityTimeout == 30 {
						return errInternal
					}
					return nil
				}
				var runs record
				q.runFor(4*time.Minute, &Receiver{Handle: runs.handler(func(ctx context.Context, d *Delivery) error {
					if len(runs.Items()) == 2 {
						return firstRun(ctx, d)
					}
					return nil
				})})
				require.Equal(t, "122345", runs.String())
				require.Empty(t, q.messages)
			})
		})
	}
}

func TestAFIFOGroupDoesNotFollowARejectedMessageToTheRedrivePolicy(t *testing.T) {
	inBubble(t, "orders.fifo", func(t *testing.T, q *queue) {
		q.maxReceive = 3
		q.publishGroup("ann", "bad", "1", "2")
		q.runFor(time.Minute, &Receiver{MaxAttempts: 1, Handle: failIfBad})
		require.Empty(t, q.messages)
		require.Equal(t, []string{"bad"}, q.dead.bodies())
	})
}

func TestOnlyTheFailedStepOfARejectionIsRepeated(t *testing.T) {
	for _, op := range []string{"SendMessage", "DeleteMessage"} {
		inBubble(t, "orders", func(t *testing.T, q *queue) {
			q.publish("a")
			q.sqs.refuseFirst(12, op, errDenied)
			var runs record
			q.runFor(10*time.Minute, &Receiver{Handle: runs.handler(reject)}, WithDeadLetterQueue(deadURL))
			require.Equal(t, "a", runs.String())
			require.Empty(t, q.messages)
			require.Len(t, q.dead.messages, 1)
		})
	}
}

func TestADeadLetterSurvivesASendThatHangs(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.publish("a")
		var sends atomic.Int32
		q.sqs.enRoute = func(ctx context.Context, op string, _ request) {
			if op == "SendMessage" && sends.Add(1) <= 4 {
				<-ctx.Done()
			}
		}
		var runs record
		q.runFor(2*time.Minute, &Receiver{Handle: runs.handler(reject)}, WithDeadLetterQueue(deadURL))
		require.Equal(t, "a", runs.String())
		require.Empty(t, q.messages)
		require.Len(t, q.dead.messages, 1)
	})
}

func TestABusyConsumerNoticesAnOutage(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.publish(numbers(q.workers)...)
		r := &Receiver{Handle: func(context.Context, *Delivery) error {
			time.Sleep(25 * time.Second)
			return nil
		}}
		stop := q.run(r)
		time.Sleep(time.Second)
		q.sqs.fail("*")
		time.Sleep(11 * time.Second)
		require.False(t, r.Status().Consuming)
		q.sqs.fail("")
		time.Sleep(3 * time.Second)
		require.True(t, r.Status().Consuming)
		require.NoError(t, stop())
	})
}

func TestOnlyATransientFailureOutlastsTheRedrivePolicy(t *testing.T) {
	for name, test := range map[string]struct {
		err  error
		dead []string
	}{
		"transient":            {err: idem.Transient(errHandler)},
		"plain":                {err: errHandler, dead: []string{"a"}},
		"asking for a requeue": {err: idem.WithOutcome(idem.Transient(errHandler), idem.Requeue), dead: []string{"a"}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, "orders", func(t *testing.T, q *queue) {
				q.maxReceive = 2
				q.publish("a")
				end := time.Now().Add(10 * time.Minute)
				q.runFor(12*time.Minute, &Receiver{HoldTimeout: time.Minute, Handle: func(context.Context, *Delivery) error {
					if time.Now().Before(end) {
						return test.err
					}
					return nil
				}})
				require.Empty(t, q.bodies())
				require.Equal(t, test.dead, q.dead.bodies())
			})
		})
	}
}

func TestAnOutageRequeuesBeforeTheTwelveHoursAreOver(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.publish("a")
		r := &Receiver{MaxAttempts: 5, MaxUnsettled: 1, Handle: func(context.Context, *Delivery) error { return idem.Transient(errHandler) }}
		stop := q.run(r, func(s *source) error { s.visibility = 30 * time.Minute; return nil }) // fewer requests
		time.Sleep(13 * time.Hour)
		require.Equal(t, 2, q.deliveries())
		require.NoError(t, stop())
		require.NotContains(t, q.log.String(), "extending")
	})
}
