package receivertest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/idem-go/idem"
)

type dated struct {
	*AutoAck[string]
	sent        time.Time
	redelivered bool
	calls       int
}

func (d *dated) SentAt() time.Time { d.calls++; return d.sent }
func (d *dated) Redelivered() bool { return d.redelivered }

func TestSentAtIsKnownOnlyForAFirstDeliveryWithARealTime(t *testing.T) {
	sent := time.Date(1971, 1, 1, 0, 0, 0, 0, time.UTC)
	for name, test := range map[string]struct {
		d    dated
		want time.Time
	}{
		"a first delivery": {d: dated{sent: sent}, want: sent},
		"a redelivery":     {d: dated{sent: sent, redelivered: true}},
		"no time":          {},
		"a placeholder":    {d: dated{sent: time.UnixMilli(-1)}},
		"a high counter":   {d: dated{sent: sent.Add(-time.Millisecond).In(time.FixedZone("east", 3600))}},
	} {
		var got []time.Time
		r := Receiver[*dated]{
			Handle:  func(context.Context, *dated) error { return nil },
			Observe: func(_ context.Context, e Event) { got = append(got, e.SentAt) },
		}
		test.d.AutoAck = NewAutoAck("a", ID)
		require.NoError(t, r.Receive(t.Context(), &test.d))
		require.Equal(t, []time.Time{test.want}, got, name)
	}
}

func TestWithoutObserveSentAtIsNotCalled(t *testing.T) {
	r := Receiver[*dated]{Handle: func(context.Context, *dated) error { return nil }}
	d := &dated{AutoAck: NewAutoAck("a", ID)}
	require.NoError(t, r.Receive(t.Context(), d))
	require.Zero(t, d.calls)
}
