//go:build go1.25

package idemsqs

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/stretchr/testify/require"
)

// failFirst fails for the body "1".
func failFirst(err error) func(context.Context, *Delivery) error {
	return func(_ context.Context, d *Delivery) error {
		if body(d) == "1" {
			return err
		}
		return nil
	}
}

var requeueFirst = failFirst(idem.WithOutcome(errHandler, idem.Requeue))

func TestARequeuedMessageReachesTheRedrivePolicyWithoutItsGroup(t *testing.T) {
	onEachServer(t, func(t *testing.T, s *server) {
		s.setRedrivePolicy(2)
		for _, id := range numbers(5) {
			s.publish(idemoutbox.Message{ID: id, Key: "ann", Body: []byte(id)})
		}
		var runs record
		s.drain(&Receiver{Handle: runs.handler(requeueFirst)})
		require.Equal(t, []string{"1"}, s.peekDeadLetters())
		if isFIFO(s.url) {
			require.Equal(t, "112345", runs.String())
		}
	})
}

func TestAFIFOGroupOutlastsAnOutage(t *testing.T) {
	inBubble(t, "orders.fifo", func(t *testing.T, q *queue) {
		q.maxReceive = 2
		q.publishGroup("ann", numbers(3)...)
		q.runFor(3*time.Minute, &Receiver{HoldTimeout: 10 * time.Second, Handle: failFirst(idem.Transient(errHandler))})
		require.Equal(t, numbers(3), q.bodies())
	})
}

// Then its requeued message reaches the redrive policy, and the rest of the group does not follow it.
func TestAGroupWaitsUntilThePolicyCanBeRead(t *testing.T) {
	inBubble(t, "orders.fifo", func(t *testing.T, q *queue) {
		q.maxReceive = 2
		q.publishGroup("ann", numbers(3)...)
		q.sqs.refuseFirst(2, "GetQueueAttributes", errDenied)
		stop := q.run(&Receiver{Handle: requeueFirst})
		time.Sleep(110 * time.Second)
		require.Equal(t, 3, q.deliveries(), "one for each")
		time.Sleep(3 * time.Minute)
		require.NoError(t, stop())
		require.Equal(t, 1, strings.Count(q.log.String(), "sqs:GetQueueAttributes"))
		require.Equal(t, []string{"1"}, q.dead.bodies())
		require.Empty(t, q.messages)
	})
}

func TestParseMaxReceiveCount(t *testing.T) {
	for policy, want := range map[string]int64{
		``:                             0,
		`{}`:                           0,
		`{"deadLetterTargetArn": "a"}`: 10,
		`{"deadLetterTargetArn": "a", "maxReceiveCount": 3}`:   3,
		`{"deadLetterTargetArn": "a", "maxReceiveCount": "3"}`: 3,
	} {
		got, err := parseMaxReceiveCount(policy)
		require.NoError(t, err)
		require.Equal(t, want, got, policy)
	}
	_, err := parseMaxReceiveCount(`{"maxReceiveCount": "many"}`)
	require.ErrorContains(t, err, "many")
}
