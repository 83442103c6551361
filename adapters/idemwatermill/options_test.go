//go:build go1.25

package idemwatermill

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemid"
)

// A body that can't be parsed fails its message.
func TestTheIDsOfOtherProducers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const event = `{"specversion":"1.0","source":"shop","id":"1"}`
		s := newScene(t)
		s.receiver.MaxAttempts, s.outside = 2, []message.HandlerMiddleware{s.poisonQueue()}
		s.start(WithIDFrom(idemid.CloudEvents))
		require.Equal(t, []string{"run", "invoices"}, s.publish(event, " "+event))
		for range 2 {
			require.Equal(t, []string{"run", "invoices"}, s.publish("{}"))
			require.Equal(t, []string{"poison"}, s.publish("{"))
		}
	})
	_, err := NewMiddleware(&Receiver{}, WithIDFrom(nil))
	require.ErrorIs(t, err, idem.ErrInvalidReceiver)
}

func TestNearTheDeliveryLimitOnlyTheOptionAllowsANack(t *testing.T) {
	for want, opts := range map[idem.Outcome][]Option{idem.Ack: nil, idem.Requeue: {WithBrokerDeadLetters()}} {
		synctest.Test(t, func(t *testing.T) {
			var log bytes.Buffer
			s := newScene(t, idem.WithOutcome(errHandler, idem.Requeue))
			s.receiver.Logger = slog.New(slog.NewTextHandler(&log, nil))
			once, err := NewMiddleware(&s.receiver, append(opts, WithID(orderID))...)
			require.NoError(t, err)
			msg := order("a")
			msg.Metadata.Set("x-delivery-count", "10")
			_, err = once(s.handle)(msg)
			require.NoError(t, err)
			msg.Ack() // as the router does
			synctest.Wait()
			require.Equal(t, want, settled(msg))
			require.Equal(t, opts == nil, strings.Contains(log.String(), "pass WithBrokerDeadLetters"))
		})
	}
}
