package idemkafka

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/idem-go/idem/internal/kafkaserver"
	"github.com/idem-go/idem/internal/testkit"
)

// One member joins and the other leaves, while records arrive and handlers run. They share no guard.
func TestRunHandsPartitionsOverOnApacheKafka(t *testing.T) {
	type groupKind struct {
		balancer kgo.Opt
		protocol string
	}
	each(t, map[string]groupKind{
		"cooperative": {kgo.Balancers(kgo.CooperativeStickyBalancer()), "classic"},
		"eager":       {kgo.Balancers(kgo.RangeBalancer()), "classic"},
		"KIP-848":     {kgo.ServerSideBalancer(), "consumer"},
	}, func(t *testing.T, tt groupKind) {
		if tt.protocol == "consumer" && kafkaserver.Shared(t).Version == kafkaserver.Kafka39 {
			t.Skip("Kafka 3.9 has only the classic protocol")
		}
		const partitions = 4
		c, done, rounds := newApache(t, partitions), runs{}, 0
		// feed produces a record for each partition until a member has handled one.
		feed := func(handled *atomic.Bool) {
			testkit.Eventually(t, "the member is to handle a record", func() bool {
				for p := range int32(partitions) {
					c.produce(p, fmt.Sprint("key", p), fmt.Sprint(p, "-", rounds))
				}
				rounds++
				return handled.Load()
			})
		}
		come := func() (leave func()) {
			var handled atomic.Bool
			leave = c.run(c.opts(tt.balancer, kgo.HeartbeatInterval(200*time.Millisecond)), &Receiver{Group: ByKey,
				Handle: func(ctx context.Context, d *Delivery) error {
					time.Sleep(20 * time.Millisecond) // so that a rebalance meets running handlers
					handled.Store(true)
					return done.handle(ctx, d)
				}}, WithRebalanceWait(testkit.Patience/2))
			feed(&handled)
			return leave
		}
		leave := come()
		come()
		assert.Equal(t, tt.protocol, c.groupProtocol())
		leave()

		for p := range int32(partitions) {
			c.waitForCommit(p, int64(rounds))
			var got []string
			for _, id := range done.Items() {
				if strings.HasPrefix(id, fmt.Sprint(p, "-")) {
					got = append(got, id)
				}
			}
			assert.Equal(t, ids(fmt.Sprint(p, "-"), rounds), got, "each record runs once, and each key in order")
		}
	})
}

// groupProtocol tells whether franz-go has fallen back to the classic protocol.
func (c *cluster) groupProtocol() string {
	listed, err := kmsg.NewPtrListGroupsRequest().RequestWith(c.t.Context(), c.producer)
	require.NoError(c.t, err)
	for _, g := range listed.Groups {
		if g.Group == c.group {
			return strings.ToLower(g.GroupType)
		}
	}
	return ""
}
