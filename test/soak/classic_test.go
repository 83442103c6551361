//go:build slow && unix

package soak

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/internal/testkit"
	"github.com/stretchr/testify/require"
)

// A classic queue lives on one node. A consumer on another node names that node's death as a cause
// of its cancellation, and resumes when the node is back.
func TestAConsumerOutlastsTheNodeOfItsClassicQueue(t *testing.T) {
	home := rabbitMQHome(t)
	c := startCluster(t, home)
	healthy, owner := c.nodes[0], c.nodes[2]
	conn, err := owner.dial()
	require.NoError(t, err)
	channel, err := conn.Channel()
	require.NoError(t, err)
	_, err = channel.QueueDeclare("orders", true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, conn.Close())

	var log testkit.Log
	var handled atomic.Bool
	receiver := &idemamqp.Receiver{Logger: log.Logger(), Handle: func(context.Context, *idemamqp.Delivery) error {
		handled.Store(true)
		return nil
	}}
	testkit.Start(t, func(ctx context.Context) error { return idemamqp.Run(ctx, healthy.dial, "orders", receiver, 1) })
	log.Await(t, "idemamqp: consuming")

	owner.kill()
	log.Await(t, "level=ERROR", "the node of a classic queue is down")

	c.start(owner)
	publisher := idemamqp.NewPublisher(owner.dial, "")
	defer publisher.Close()
	require.NoError(t, publishLikeARelay(t, publisher, "orders"))
	require.Eventually(t, handled.Load, clusterPatience, 100*time.Millisecond, "the consumer is stuck")
	require.Empty(t, log.Lines("its bindings are gone"), "the queue was never deleted")
}
