package idemkafka

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/internal/testkit"
)

func TestSentAtIsTheRecordsTimestamp(t *testing.T) {
	onKafka(t, func(t *testing.T) {
		c := newKafka(t, 1)
		sent := time.Now().Add(-time.Hour).Truncate(time.Millisecond)
		record := withID("a", nil)
		record.Timestamp = sent
		c.write(record)
		events := make(chan idem.Event, 1)
		c.run(c.opts(), &Receiver{Handle: new(runs).handle, Observe: func(_ context.Context, e idem.Event) { events <- e }})
		require.Equal(t, sent.UTC(), testkit.Receive(t, "the record is to run", events).SentAt.UTC())
	})
}
