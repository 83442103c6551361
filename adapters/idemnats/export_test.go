package idemnats

import (
	"context"
	"testing"

	"github.com/idem-go/idem/internal/testkit"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
)

// RunExample starts consume twice, and has it handle a message each time.
func RunExample(t *testing.T, consume func(ctx context.Context, url, stream, prefix string) error) {
	q, replicas := newReplicatedQueue(t)
	t.Cleanup(func() { _ = q.js.DeleteStream(context.Background(), q.name+"_DEAD") })
	run := func(id string) (dead jetstream.Stream) {
		stop := testkit.Start(t, func(ctx context.Context) error { return consume(ctx, q.url(), q.name, q.deadPrefix()) })
		q.publish(id)
		q.settled()
		require.NoError(t, stop())
		dead, err := q.js.Stream(t.Context(), q.name+"_DEAD")
		require.NoError(t, err)
		return dead
	}
	dead := run("a")
	require.Equal(t, replicas, dead.CachedInfo().Config.Replicas)
	q.updateStream(dead, func(c *jetstream.StreamConfig) { c.Discard = jetstream.DiscardNew })
	require.Equal(t, jetstream.DiscardNew, run("b").CachedInfo().Config.Discard, "a start keeps an operator's settings")
}
