package idemkafka

import (
	"context"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/idem-go/idem/idemtest"
	"github.com/idem-go/idem/internal/adapter/quarantinetest"
)

func TestQuarantine(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	quarantinetest.Run(t, idemtest.DeadLetterSetup[*Delivery]{
		Publish: func(_ testing.TB, body string, _ map[string]string) { c.write(kgo.StringRecord(body)) },
		Run: func(ctx context.Context, r *Receiver, workers int) error {
			return Run(ctx, c.opts(), r, workers, WithDeadLetterTopic(dead))
		},
		Body:  func(d *Delivery) string { return string(d.Record().Value) },
		Queue: NewDeadLetters(c.producer, dead, ""),
		Count: func(testing.TB) int { return c.size(dead) },
	})
}
