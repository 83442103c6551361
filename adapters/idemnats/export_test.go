package idemnats

import (
	"context"
	"testing"

	"github.com/idem-go/idem/internal/testkit"
	"github.com/stretchr/testify/require"
)

// RunExample runs consume until it has handled a message.
func RunExample(t *testing.T, consume func(ctx context.Context, url, stream, prefix string) error) {
	q, result := newQueue(t), make(chan error)
	ctx, stop := context.WithCancel(t.Context())
	t.Cleanup(func() { _ = q.js.DeleteStream(context.Background(), q.name+"_DEAD") })
	go func() { result <- consume(ctx, testkit.NATS.URL(), q.name, q.deadPrefix()) }()
	q.publish("a")
	q.settled()
	stop()
	require.NoError(t, <-result)
}
