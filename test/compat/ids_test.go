package compat

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/gochannel"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemamqp"
	"github.com/idem-go/idem/adapters/idemwatermill"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

func TestIDsAndFingerprints(t *testing.T) {
	type hashes struct{ ID, UUID, Fingerprint string }
	requireUnchanged(t, "hashes", func(t *testing.T) map[string]hashes {
		all := make(map[string]hashes)
		for name, parts := range map[string][]string{
			"no parts": nil, "empty": {""}, "a bc": {"a", "bc"}, "ab c": {"ab", "c"},
			"binary": {"\x00\xff", "żółć"}, "long": {strings.Repeat("x", 70_000)},
		} {
			var raw [][]byte
			for _, part := range parts {
				raw = append(raw, []byte(part))
			}
			id, fingerprint := idemstore.NewID("payment", parts...), idemstore.NewFingerprint(7, raw...)
			all[name] = hashes{
				ID:          fmt.Sprintf("%x", id[:]),
				UUID:        idemstore.IDFrom(idemstore.WithID(t.Context(), id)),
				Fingerprint: fmt.Sprintf("%x", fingerprint[:]),
			}
		}
		return all
	})
}

func TestRabbitMQIdentity(t *testing.T) {
	requireUnchanged(t, "rabbitmq", func(t *testing.T) idem.Identity {
		msg := amqp.Delivery{MessageId: "m1", CorrelationId: "c1", Exchange: "shop", RoutingKey: "order.placed"}
		id, err := idemamqp.NewDelivery("orders", msg).Identity()
		require.NoError(t, err)
		return id
	})
}

func TestWatermillIdentity(t *testing.T) {
	requireUnchanged(t, "watermill", func(t *testing.T) idem.Identity {
		ctx, stop := context.WithTimeout(t.Context(), testkit.Patience)
		defer stop()
		guard, err := idem.NewGenerational()
		require.NoError(t, err)
		seen := make(chan idem.Identity, 1)
		receiver := &idemwatermill.Receiver{Guard: spyGuard{guard, seen}}
		middleware, err := idemwatermill.New(receiver, func(m *message.Message) string { return m.UUID })
		require.NoError(t, err)
		broker := gochannel.NewGoChannel(gochannel.Config{Persistent: true}, watermill.NopLogger{})
		require.NoError(t, broker.Publish("orders", message.NewMessage("m1", nil)))
		router, err := message.NewRouter(message.RouterConfig{}, watermill.NopLogger{})
		require.NoError(t, err)
		router.AddMiddleware(middleware)
		router.AddConsumerHandler("billing", "orders", broker, func(*message.Message) error {
			stop()
			return nil
		})
		require.NoError(t, router.Run(ctx))
		require.Len(t, seen, 1)
		return <-seen
	})
}

// spyGuard passes on the first identity that it is asked about.
type spyGuard struct {
	idem.IdempotencyGuard
	seen chan<- idem.Identity
}

func (g spyGuard) TryBegin(ctx context.Context, id idem.Identity) (idem.Claim, idem.State) {
	select {
	case g.seen <- id:
	default:
	}
	return g.IdempotencyGuard.TryBegin(ctx, id)
}
