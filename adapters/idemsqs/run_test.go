//go:build go1.25

package idemsqs

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/idem-go/idem"
	"github.com/stretchr/testify/require"
)

func TestAMessageThatKeepsFailingIsVisibleAgainAfter30Seconds(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		start := time.Now()
		var last, again time.Duration
		stop := q.run(&Receiver{HoldTimeout: time.Minute, Handle: func(_ context.Context, d *Delivery) error {
			if d.deliveries() == 2 {
				again = time.Since(start)
				return nil
			}
			last = time.Since(start)
			return errHandler
		}})
		q.publish("a")
		time.Sleep(10 * time.Minute)
		require.NoError(t, stop())
		require.Less(t, last, time.Minute)
		require.InDelta(t, 90, again.Seconds(), 1)
	})
}

// SQS has no call for it: the redrive policy moves what was delivered too often.
func TestARejectedMessageIsLeftToTheRedrivePolicy(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.maxReceive = 13
		var runs []time.Time
		stop := q.run(&Receiver{Handle: func(context.Context, *Delivery) error {
			runs = append(runs, time.Now())
			return idem.WithOutcome(errHandler, idem.Reject)
		}})
		q.publish("a")
		time.Sleep(65 * time.Minute)
		require.NoError(t, stop())
		require.Empty(t, q.messages)
		require.Len(t, q.dead.messages, 1)
		var rests []float64
		for i, run := range runs[1:] {
			rests = append(rests, run.Sub(runs[i]).Round(time.Second).Seconds())
		}
		require.Equal(t, []float64{1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 900, 900}, rests)
	})
}

func TestADeadLetterTellsWhyAndWhereFrom(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.send(&sqs.SendMessageInput{MessageBody: aws.String("a"), MessageAttributes: map[string]types.MessageAttributeValue{
			"customer": {DataType: aws.String("Number"), StringValue: aws.String("17")},
		}})
		stop := q.run(&Receiver{MaxAttempts: 1, Handle: func(context.Context, *Delivery) error { return errHandler }},
			WithDeadLetterQueue(deadURL))
		synctest.Wait()
		require.NoError(t, stop())
		require.Empty(t, q.messages)
		require.Len(t, q.dead.messages, 1)
		dead := q.dead.messages[0]
		require.Equal(t, "a", dead.Body)
		values := make(map[string]any)
		for name, value := range dead.MessageAttributes {
			values[name] = value["StringValue"]
		}
		require.Equal(t, map[string]any{
			"customer": "17", "idem-error": "attempt 1 failed: the handler failed", "idem-origin": "orders/id-1", "idem-deliveries": "1",
		}, values)
	})
}

func TestADeadLetterHasRoomForTheAttributesOfItsMessage(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		attributes := make(map[string]types.MessageAttributeValue)
		for _, name := range []string{"1", "2", "3", "4", "5", "6", "7", "8", "9"} {
			attributes[name] = types.MessageAttributeValue{DataType: aws.String("String"), StringValue: &name}
		}
		q.send(&sqs.SendMessageInput{MessageBody: aws.String("a"), MessageAttributes: attributes})
		require.NoError(t, q.next(q.source(WithDeadLetterQueue(deadURL))).Reject(t.Context(), errHandler))
		require.Len(t, q.dead.messages[0].MessageAttributes, 10)
		require.Contains(t, q.dead.messages[0].MessageAttributes, "idem-error")
	})
}

// There, SQS uses the group to share the queue fairly among tenants.
func TestAStandardQueueHasNoGroups(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.send(&sqs.SendMessageInput{MessageBody: aws.String("a"), MessageGroupId: aws.String("tenant")})
		require.Empty(t, q.next(q.source()).Group())
	})
}

// What comes while Run is about to end is visible to other consumers at once.
func TestRunGivesBackWhatItReceivesAtTheEnd(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		stop := q.run(&Receiver{Handle: func(context.Context, *Delivery) error { return errHandler }})
		synctest.Wait() // for the request for messages
		stopped := make(chan error)
		go func() { stopped <- stop() }()
		synctest.Wait()
		q.publish("a")
		require.NoError(t, <-stopped)
		require.Len(t, q.messages, 1)
		require.Equal(t, 1, q.messages[0].received)
		require.False(t, q.messages[0].inFlight())
	})
}

func TestRunReceivesNoMoreThanItsWorkersCanHandle(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		finish := make(chan struct{})
		q.publish("1", "2", "3")
		stop := q.run(&Receiver{Handle: func(context.Context, *Delivery) error { <-finish; return nil }})
		time.Sleep(time.Minute)
		q.publish("4", "5", "6")
		time.Sleep(time.Minute)
		require.Equal(t, 4, q.deliveries(), "one for each of 4 workers")
		close(finish)
		time.Sleep(time.Second)
		require.NoError(t, stop())
		require.Empty(t, q.messages)
	})
}

func TestRunEndsWhenItCannotGoOn(t *testing.T) {
	handle := func(context.Context, *Delivery) error { return nil }
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.sqs.fail("ReceiveMessage")
		err := Run(t.Context(), q.client(), q.url, &Receiver{Handle: handle}, 1)
		require.ErrorIs(t, err, errNetwork, "at the start")
	})
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		time.AfterFunc(time.Hour, func() {
			q.sqs.mu.Lock()
			defer q.sqs.mu.Unlock()
			delete(q.sqs.queues, "orders")
		})
		var deleted *types.QueueDoesNotExist
		require.ErrorAs(t, Run(t.Context(), q.client(), q.url, &Receiver{Handle: handle}, 1), &deleted)
	})
}

func TestADeliveryThatCannotBeExtendedIsLost(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.publish("a")
		d := q.next(q.source())
		q.sqs.fail("ChangeMessageVisibility")
		for next := d.Extend(t.Context()); next > 0; next = d.Extend(t.Context()) {
			require.False(t, d.Lost())
			time.Sleep(next)
		}
		require.True(t, d.Lost())
		q.sqs.fail("")
		require.Zero(t, d.Extend(t.Context()))
		require.True(t, d.Lost(), "when SQS can be reached again")
	})
}

func TestADeliveryIsLostWhenAnotherConsumerHasItsMessage(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.publish("a")
		d := q.next(q.source())
		q.messages[0].ReceiptHandle = "another"
		time.Sleep(10 * time.Second) // of 30
		require.Zero(t, d.Extend(t.Context()))
		require.True(t, d.Lost())
	})
}

func TestOnlyAStaleReceiptLosesADelivery(t *testing.T) {
	for refusal, lost := range map[failure]bool{
		errStale: true, {"InvalidParameterValueException", errStale.text}: true,
		{code: "ReceiptHandleIsInvalid"}: true, {code: "MessageNotInflight"}: true,
		errTooLong: false, errDenied: false,
	} {
		inBubble(t, "orders", func(t *testing.T, q *queue) {
			q.publish("a")
			d := q.next(q.source())
			q.sqs.refuseFirst(1, "ChangeMessageVisibility", refusal)
			time.Sleep(10 * time.Second) // of 30
			d.Extend(t.Context())
			require.Equal(t, lost, d.Lost(), "%#v", refusal)
		})
	}
}

func TestADeliveryIsLostWhenItsExtensionComesTooLate(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.publish("a")
		d := q.next(q.source())
		time.Sleep(25 * time.Second) // of 30
		q.sqs.delay = 6 * time.Second
		require.Zero(t, d.Extend(t.Context()))
		require.True(t, d.Lost())
	})
}

func TestAHandlerPostponesAMessage(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		var runs []time.Time
		stop := q.run(&Receiver{Handle: func(ctx context.Context, d *Delivery) error {
			if runs = append(runs, time.Now()); len(runs) == 1 {
				return d.Postpone(ctx, time.Hour)
			}
			return nil
		}})
		q.publish("a")
		time.Sleep(2 * time.Hour)
		require.NoError(t, stop())
		require.Len(t, runs, 2)
		require.InDelta(t, 3600, runs[1].Sub(runs[0]).Seconds(), 1)
	})
}

func TestIdentityIsTheMessageID(t *testing.T) {
	inBubble(t, "orders", func(t *testing.T, q *queue) {
		q.publish("a")
		id, err := q.next(q.source()).Identity()
		require.NoError(t, err)
		require.Equal(t, idem.IDAt("id-1", "orders"), id)
	})
}

func TestRunRefuses(t *testing.T) {
	q, r := newQueue(t, "orders"), &Receiver{}
	require.ErrorContains(t, Run(t.Context(), nil, q.url, r, 1), "the client is nil")
	require.ErrorContains(t, Run(t.Context(), q.client(), "", r, 1), "the URL of the queue is empty")
	require.ErrorContains(t, Run(t.Context(), q.client(), q.url, nil, 1), "the receiver is nil")
	require.ErrorIs(t, Run(t.Context(), nil, q.url, r, 1), idem.ErrInvalidOption)
	require.ErrorIs(t, Run(t.Context(), q.client(), "", r, 1), idem.ErrInvalidOption)
	require.ErrorIs(t, Run(t.Context(), q.client(), q.url, nil, 1), idem.ErrInvalidReceiver)
	for _, opt := range []Option{nil, WithID(nil), WithDestination(""), WithDeadLetterQueue(""), WithDeadLetterQueue(q.url), WithDeadLetterQueue(deadURL + ".fifo")} {
		require.ErrorIs(t, Run(t.Context(), q.client(), q.url, r, 1, opt), idem.ErrInvalidOption)
	}
}

func TestWithDestinationTellsQueuesOfTheSameNameApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guard, err := idem.NewGenerational()
		require.NoError(t, err)
		var runs record
		for _, region := range []string{"eu", "us"} {
			q := newQueue(t, "orders")
			q.publish("a", "a")
			q.runFor(time.Second, &Receiver{Guard: guard, Handle: runs.handler(succeed)}, bodyAsID, WithDestination(region+"/orders"))
		}
		require.Equal(t, []string{"a", "a"}, runs.Items(), "once in each region")
	})
}

func TestNewDeliveryNeedsNoSQS(t *testing.T) {
	msg := types.Message{MessageId: aws.String("a"), MessageAttributes: map[string]types.MessageAttributeValue{"TraceParent": stringAttribute("00")}}
	for _, want := range []idem.Outcome{idem.Ack, idem.Requeue, idem.Reject} {
		d := NewDelivery("orders", msg)
		r := &Receiver{Logger: slog.New(slog.DiscardHandler), Handle: func(context.Context, *Delivery) error { return idem.WithOutcome(nil, want) }}
		_ = r.Receive(t.Context(), d)
		require.Equal(t, want, d.Settled())
		require.False(t, d.Lost())
		require.Equal(t, "00", d.Header("traceparent"))
	}
}
