package compat

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemnats"
	"github.com/idem-go/idem/adapters/idemredis"
	"github.com/idem-go/idem/adapters/idemsqs"
	"github.com/idem-go/idem/internal/testkit"
)

// firstIdentity returns the identity of the first message that run delivers.
func firstIdentity[D idem.Delivery](t *testing.T, run func(context.Context, *idem.Receiver[D]) error) idem.Identity {
	t.Helper()
	ctx, stop := context.WithTimeout(t.Context(), testkit.Patience)
	defer stop()
	guard, err := idem.NewGenerational()
	require.NoError(t, err)
	seen := make(chan idem.Identity, 1)
	handle := func(context.Context, D) error {
		stop()
		return nil
	}
	require.NoError(t, run(ctx, &idem.Receiver[D]{Guard: spyGuard{guard, seen}, Handle: handle}))
	require.Len(t, seen, 1)
	return <-seen
}

func TestRedisStreamIdentity(t *testing.T) {
	t.Parallel()
	requireUnchanged(t, "redis-streams", func(t *testing.T) idem.Identity {
		client := startRedis(t)
		entry := &redis.XAddArgs{Stream: "orders", ID: "7-1", Values: []string{"id", "m1", "idem-id", "m2"}}
		require.NoError(t, client.XAdd(t.Context(), entry).Err())
		require.NoError(t, client.XGroupCreate(t.Context(), "orders", "billing", "0").Err())
		return firstIdentity(t, func(ctx context.Context, r *idemredis.Receiver) error {
			return idemredis.Run(ctx, client, "orders", "billing", r, 1)
		})
	})
}

func TestJetStreamIdentity(t *testing.T) {
	t.Parallel()
	requireUnchanged(t, "jetstream", func(t *testing.T) map[string]idem.Identity {
		return map[string]idem.Identity{
			"with an id":    jetStreamIdentity(t, jetstream.WithMsgID("m1")),
			"without an id": jetStreamIdentity(t),
		}
	})
}

// jetStreamIdentity has STREAM and TIME in place of the parts that differ between runs.
func jetStreamIdentity(t *testing.T, opts ...jetstream.PublishOpt) idem.Identity {
	js := connectJetStream(t, testkit.NATS.URL())
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	name := testkit.Name()
	stream, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Subjects: []string{name + ".placed"}})
	require.NoError(t, err)
	defer func() { _ = js.DeleteStream(ctx, name) }()
	_, err = stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "billing"})
	require.NoError(t, err)
	ack, err := js.Publish(ctx, name+".placed", nil, opts...)
	require.NoError(t, err)
	stored, err := stream.GetMsg(ctx, ack.Sequence)
	require.NoError(t, err)

	id := firstIdentity(t, func(ctx context.Context, r *idemnats.Receiver) error {
		return idemnats.Run(ctx, js, name, "billing", r, 1)
	})
	placeholders := strings.NewReplacer(name, "STREAM", stored.Time.UTC().Format(time.RFC3339Nano), "TIME")
	return idem.IDAt(placeholders.Replace(id.ID), placeholders.Replace(id.Destination))
}

func TestSQSIdentity(t *testing.T) {
	t.Parallel()
	requireUnchanged(t, "sqs", func(t *testing.T) idem.Identity {
		// One response serves receives and deletes: the SDK ignores the fields of other actions.
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, `{"Successful": [{"Id": "0"}], "Messages": [{"MessageId": "m1", "ReceiptHandle": "r1",
				"Attributes": {"MessageGroupId": "g1", "MessageDeduplicationId": "d1"},
				"MessageAttributes": {"idem-id": {"DataType": "String", "StringValue": "m2"}}}]}`)
		}))
		defer server.Close()
		client := newSQSClient(server.URL)
		return firstIdentity(t, func(ctx context.Context, r *idemsqs.Receiver) error {
			return idemsqs.Run(ctx, client, server.URL+"/123456789012/orders.fifo", r, 1)
		})
	})
}
