package idemkafka

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/idem-go/idem/internal/kafkaserver"
	"github.com/idem-go/idem/internal/testkit"
)

func TestWritingToApacheKafka(t *testing.T) {
	server := kafkaserver.Shared(t)
	t.Parallel()
	connect := func(t *testing.T, brokers []string, opts ...kgo.Opt) *kgo.Client {
		client, err := kgo.NewClient(append([]kgo.Opt{kgo.SeedBrokers(brokers...)}, opts...)...)
		require.NoError(t, err)
		t.Cleanup(client.Close)
		return client
	}
	root := connect(t, server.Brokers)
	admin := kadm.NewClient(root)
	create := func(t *testing.T, name string, partitions int32) {
		configs := map[string]*string{"message.timestamp.after.max.ms": new("3600000")} // the default since Kafka 4.0
		created, err := admin.CreateTopic(t.Context(), partitions, 1, configs, name)
		require.NoError(t, err)
		t.Cleanup(func() { _, _ = admin.DeleteTopic(context.Background(), name) })
		testkit.Eventually(t, "the broker is to know the topic", func() bool {
			resp, err := metadataRequest([]string{name}).RequestWith(t.Context(), root)
			return err == nil && resp.Topics[0].TopicID == created.ID
		})
	}

	for writer, opts := range writerOpts {
		t.Run("a recreated topic, with "+writer, func(t *testing.T) {
			t.Parallel()
			name := testkit.Name()
			create(t, name, 3)
			checkWritesToANewTopic(t, connect(t, server.Brokers, opts...), name, func() {
				_, err := admin.DeleteTopic(t.Context(), name)
				require.NoError(t, err)
				create(t, name, 3)
			})
		})
		t.Run("a grant, with "+writer, func(t *testing.T) {
			t.Parallel()
			name := testkit.Name() // of the user too
			create(t, name, 1)
			user := kadm.UpsertSCRAM{User: name, Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "secret"}
			_, err := admin.AlterUserSCRAMs(t.Context(), nil, []kadm.UpsertSCRAM{user})
			require.NoError(t, err)
			grant := func(operation kadm.ACLOperation) {
				_, err := admin.CreateACLs(t.Context(), kadm.NewACLs().Allow("User:"+name).Topics(name).ResourcePatternType(kadm.ACLPatternLiteral).Operations(operation))
				require.NoError(t, err)
			}
			grant(kadm.OpRead)
			client := connect(t, server.SASLBrokers, append(opts, kgo.SASL(scram.Auth{User: name, Pass: "secret"}.AsSha256Mechanism()))...)
			testkit.Eventually(t, "the user is to see the topic", func() bool {
				resp, err := metadataRequest([]string{name}).RequestWith(t.Context(), client)
				return err == nil && resp.Topics[0].ErrorCode == 0
			})
			checkWritesAfterAGrant(t, client, name, func() { grant(kadm.OpWrite) })
		})
	}
	t.Run("a refused timestamp", func(t *testing.T) {
		t.Parallel()
		name := testkit.Name()
		create(t, name, 1)
		checkARefusedTimestampFailsAlone(t, connect(t, server.Brokers), name)
	})
}
