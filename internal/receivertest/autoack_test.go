//go:build go1.25

package receivertest

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/idem-go/idem"
)

func TestAutoAckHasDeduplicationRetriesAndGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, handled, end := newBroker(t, "a/1", "a/2", "a/1", "alone", "poison"), new(diary), time.Now().Add(time.Hour)
		close(b.ready)
		r := &Receiver[*AutoAck[string]]{Guard: b.Guard, Logger: b.Logger, MaxAttempts: 2}
		r.Group = func(d *AutoAck[string]) string { return (&message{id: d.Msg()}).Group() }
		r.Handle = func(_ context.Context, d *AutoAck[string]) error {
			switch {
			case d.Msg() == "poison":
				return errBroken
			case d.Msg() == "a/1" && time.Now().Before(end):
				return Transient(errBroken)
			case d.Msg() == "alone" && handled.len() < 2:
				return WithOutcome(errBroken, Requeue)
			}
			handled.add(d.Msg())
			return nil
		}
		require.NoError(t, r.Consume(t.Context(), 4, FromChannel(b.ready, ID)))
		require.Equal(t, "a/1, a/2, alone", handled.String())
		require.Equal(t, 1, len(b.log.Lines("level=ERROR")))
		require.Regexp(t, "message rejected.*id=poison", b.log.String())
	})
}

func TestAutoAckLogsWhatAStopLoses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBroker(t, "a", "b")
		r := &Receiver[*AutoAck[string]]{Logger: b.Logger, Handle: func(context.Context, *AutoAck[string]) error { return errBroken }}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.NoError(t, r.Consume(ctx, 1, FromChannel(b.ready, ID)))
		require.Regexp(t, "level=ERROR.*may be lost.*id=a", b.log.String())
		require.Regexp(t, "level=ERROR.*may be lost.*id=b", b.log.String())
	})
}

func TestOnlyTheFirstCallSettlesAnAutoAck(t *testing.T) {
	d := NewAutoAck("a", ID)
	require.NoError(t, errors.Join(d.Ack(t.Context()), d.Requeue(t.Context(), nil), d.Reject(t.Context(), nil)))
	require.Equal(t, Ack, d.Settled())
}

func TestADeliveryThatArrivesAckedIsLogged(t *testing.T) {
	s := newScene(t)
	d := s.delivery("a")
	d.settled = Ack
	require.NoError(t, s.Receive(t.Context(), d))
	require.Regexp(t, "level=WARN.*idem.AutoAck.*id=a", s.log.String())
}
