package receivertest

import (
	"context"
	"encoding/json"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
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
		"a first delivery":      {d: dated{sent: sent}, want: sent},
		"a redelivery":          {d: dated{sent: sent, redelivered: true}},
		"no time":               {},
		"a placeholder":         {d: dated{sent: time.UnixMilli(-1)}},
		"a wrong unit":          {d: dated{sent: time.UnixMilli(sent.UnixNano())}},
		"past 9999 in its zone": {d: dated{sent: time.Date(10000, 1, 1, 0, 0, 0, 0, time.FixedZone("east", 3600))}},
		"a high counter":        {d: dated{sent: sent.Add(-time.Millisecond).In(time.FixedZone("east", 3600))}},
	} {
		var got []time.Time
		r := Receiver[*dated]{
			Handle: func(context.Context, *dated) error { return nil },
			Observe: func(_ context.Context, e Event) {
				got = append(got, e.SentAt)
				_, err := json.Marshal(e)
				assert.NoError(t, err, name)
			},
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

// pooled gives up its message with the ack, as a client with a pool of buffers does.
type pooled struct {
	*AutoAck[string]
	sent *time.Time
}

func (d *pooled) SentAt() time.Time { return *d.sent }

func (d *pooled) Ack(ctx context.Context) error {
	d.sent = nil
	return d.AutoAck.Ack(ctx)
}

func TestSentAtIsReadOnArrivalAndItsPanicCostsNoEvent(t *testing.T) {
	var got []time.Time
	var log strings.Builder
	r := Receiver[*pooled]{
		Handle:  func(context.Context, *pooled) error { return nil },
		Observe: func(_ context.Context, e Event) { got = append(got, e.SentAt) },
		Logger:  slog.New(slog.NewTextHandler(&log, nil)),
	}
	sent := time.Now()
	for _, at := range []*time.Time{&sent, nil, nil} {
		require.NoError(t, r.Receive(t.Context(), &pooled{NewAutoAck("a", ID), at}))
	}
	require.Equal(t, []time.Time{sent, {}, {}}, got)
	require.Equal(t, 1, strings.Count(log.String(), "SentAt panicked"))
}
